/** While one route or a few customers get 502, a backoff goes on with the other writes. */
import { status } from 'billonce/testing'
import { expect, test, vi } from 'vitest'
import { MINUTE_MS } from '../../../src/core/util/time.ts'
import { advanceTime, coffee, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

function startWorker(isBroken: (body: string) => boolean) {
  const { billing, events } = setUp({ fakeApi: { faults: [status(502, { when: ({ body }) => isBroken(body) })] } })
  let count = 0
  const getOptions = () => ({ operationId: `write-${(count += 1)}`, background: true }) as const
  billing.start()
  return {
    charge: () => billing.charge(coffee, getOptions()),
    record: (customer: string) => billing.recordUsage({ meter: 'pages', quantity: 1, customer }, getOptions()),
    /** Returns how many minutes each billed write has waited. */
    async stop(): Promise<number[]> {
      await billing.close()
      return events.flatMap((event) =>
        event.type === 'state' && event.to === 'succeeded' ? event.ageMs / MINUTE_MS : [],
      )
    },
  }
}

test('charges are billed within five minutes while the usage route is down', { tags: 'full' }, async () => {
  const worker = startWorker((body) => body.includes('pages'))

  for (let n = 1; n <= 600; n += 1) {
    if (n % 100 === 0 && n <= 400) await worker.charge()
    await worker.record(`c${n % 40}`)
    await vi.advanceTimersByTimeAsync(2000)
  }
  const minutes = await worker.stop()
  expect(minutes).toHaveLength(4)
  expect(Math.max(...minutes)).toBeLessThan(5)
})

test('bills new charges within two minutes beside a long backlog of the broken route', { tags: 'full' }, async () => {
  const worker = startWorker((body) => body.includes('pages'))
  for (let n = 0; n < 1500; n += 1) await worker.record('c1')
  await advanceTime(MINUTE_MS)

  for (let n = 0; n < 5; n += 1) await worker.charge()
  await advanceTime(2 * MINUTE_MS)
  expect(await worker.stop()).toHaveLength(5)
})

test('bills older usage within five minutes while the charge route is down', async () => {
  const worker = startWorker((body) => !body.includes('pages'))
  await Promise.all(Array.from({ length: 200 }, (_, n) => (n < 100 ? worker.record('c1') : worker.charge())))

  await advanceTime(5 * MINUTE_MS)
  expect(await worker.stop()).toHaveLength(100)
})

test('finds charges behind 2,000 newer writes of the broken route', { tags: 'full' }, async () => {
  const worker = startWorker((body) => body.includes('pages'))
  for (let n = 0; n < 2050; n += 1) await (n >= 20 && n < 50 ? worker.charge() : worker.record('c1'))
  await advanceTime(5 * MINUTE_MS)
  expect(await worker.stop()).toHaveLength(30)
})

test('while five of 20 customers fail, bills the others within 15 minutes', { tags: 'full' }, async () => {
  const worker = startWorker((body) => /"c(0|4|9|14|19)"/.test(body))
  for (let n = 0; n < 2000; n += 1) await worker.record(`c${Math.floor(n / 100)}`)
  await advanceTime(15 * MINUTE_MS)
  expect(await worker.stop()).toHaveLength(1500)
})
