/** A call that came before `close()` is stored by the time that `close()` resolves. */
import { ClientClosedError, memoryJournal } from 'billonce'
import { fetchInBatches, standardBatches } from 'billonce/batch'
import { meter } from 'billonce/meter'
import { createTenants } from 'billonce/tenants'
import { expect, test } from 'vitest'
import { advanceTime, BASE_URL, coffee, SCOPE, settled, setUp, virtualTime } from '../../support/world.ts'
import { createJournalError, interceptJournal } from '../delivery/fault-injection.ts'

virtualTime()

const usage = { meter: 'exports', quantity: 3 }

/** A process with a slow journal, which exits as soon as it has closed its client. */
function setUpProcess(stepMs = 20) {
  const disk = memoryJournal()
  let hasExited = false
  const journal = interceptJournal(disk, async (_call, run) => {
    await new Promise((resolve) => setTimeout(resolve, stepMs))
    if (hasExited) throw createJournalError()
    return await run()
  })
  const world = setUp({ journal })

  return {
    ...world,
    async restartAfter(this: void, closing: Promise<void>) {
      await settled(closing.then(() => (hasExited = true)))
      const stop = world.anotherClient({ journal: disk }).start()
      await advanceTime(120_000)
      stop()
    },
    sumBilled: () => world.fakeApi.ledger.effects.reduce((sum, { params }) => sum + Number(params['quantity']), 0),
  }
}

test.each([0, 10, 30, 50, 200])('stores two counts that are %i ms apart, and rejects a later one', async (gapMs) => {
  const { billing, restartAfter, sumBilled } = setUpProcess()
  const exports = meter(billing, 'exports')
  const first = exports.add(1)
  if (gapMs > 0) await advanceTime(gapMs)
  const second = exports.add(10)

  const closing = billing.close()
  const late = exports.add(100).catch((error: unknown) => error)
  await Promise.all([first, second, restartAfter(closing)])

  expect(await late).toBeInstanceOf(ClientClosedError)
  expect(sumBilled()).toBe(11)
})

test('stores a flush, but leaves its request to the next start', async () => {
  const { billing, restartAfter, sumBilled } = setUpProcess()
  const exports = meter(billing, 'exports', { flushEveryMs: 3_600_000 })

  await settled(Promise.all([exports.add(3), exports.flush(), billing.close()]))
  expect(sumBilled()).toBe(0)

  await restartAfter(billing.close())
  expect(sumBilled()).toBe(3)
})

test("stores the counts of a tenant's meters", async () => {
  const { journal, fakeApi, restartAfter, sumBilled } = setUpProcess()
  const tenants = createTenants({
    baseUrl: BASE_URL,
    journal,
    fetch: fakeApi.fetch,
    credentials: ({ scope }) => ({ scope, headers: {} }),
  })
  const counts = ['exports', 'imports'].map((name) => meter(tenants.client(SCOPE), name).add(3))

  await Promise.all([...counts, restartAfter(tenants.close())])
  expect(sumBilled()).toBe(6)
})

test('waits for a count no longer than withinMs', async () => {
  const { billing } = setUpProcess(2000)
  const count = meter(billing, 'exports').add()
  const beganAtMs = performance.now()

  await settled(billing.close({ withinMs: 500 }))
  expect(performance.now() - beganAtMs).toBe(500)
  await settled(count)
})

test.each([true, false])('rejects neither call of a double tap (background: %s)', async (background) => {
  const { billing, restartAfter, sumBilled } = setUpProcess()
  const taps = [1, 2].map(() => billing.recordUsage(usage, { operationId: 'export-1', background }))

  await Promise.all([...taps, restartAfter(billing.close())])
  expect(sumBilled()).toBe(3)
})

test('stores a cancellation, so that the next start does not charge', async () => {
  const { anotherClient, fakeApi, restartAfter } = setUpProcess()
  const billing = anotherClient({ credentials: () => Promise.reject(new Error('Signed out.')) })
  const { key } = await settled(billing.charge(coffee, { operationId: 'order-1' }))

  const canceled = billing.cancel({ key }).catch((error: unknown) => error)
  await restartAfter(billing.close())

  expect(fakeApi.ledger.effects).toHaveLength(0)
  expect(await canceled).toMatchObject({ status: 'canceled' })
})

test('sends the writes that are waiting for their batch', async () => {
  const { anotherClient, fakeApi, restartAfter, sumBilled } = setUpProcess()
  const billing = anotherClient({ fetch: fetchInBatches(standardBatches(), { fetch: fakeApi.fetch, maxWaitMs: 1000 }) })
  const writes = ['a', 'b'].map((operationId) => billing.recordUsage(usage, { operationId }))
  await advanceTime(500)
  expect(sumBilled()).toBe(0)

  await restartAfter(billing.close())
  expect(await Promise.all(writes)).toMatchObject([{ status: 'succeeded' }, { status: 'succeeded' }])
  expect(sumBilled()).toBe(6)
})
