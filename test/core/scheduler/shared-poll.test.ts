/** Started clients on one journal object share their poll, and report skipped entries only when the count changes. */
import { memoryJournal } from 'billonce'
import { status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { advanceTime, coffee, settled, setUp, virtualTime } from '../../support/world.ts'
import type { World } from '../../support/world.ts'
import { inPage } from '../delivery/fake-page.ts'
import { interceptJournal } from '../delivery/fault-injection.ts'

virtualTime()

function setUpCounting() {
  const calls: string[] = []
  const journal = interceptJournal(memoryJournal(), ({ method }, run) => (calls.push(method), run()))
  return { ...setUp({ journal }), calls }
}

async function leaveCharge({ anotherClient }: World, scope: string, operationId = 'order-1'): Promise<void> {
  await settled(
    anotherClient({ scope, credentials: () => Promise.reject(new Error('No key.')) }).charge(coffee, { operationId }),
  )
}

test('clients that start together make one journal call', async () => {
  const { anotherClient, calls } = setUpCounting()
  for (let number = 0; number < 100; number += 1) anotherClient({ scope: `org_${number}` }).start()
  await advanceTime(1000)
  expect(calls).toEqual(['countOpen'])
})

test('idle clients that started at different times make one call per poll, and still find new entries', async () => {
  const world = setUpCounting()

  for (let number = 0; number < 20; number += 1) {
    world.anotherClient({ scope: `org_${number}` }).start()
    await advanceTime(1300)
  }
  world.calls.length = 0
  await advanceTime(300_000)
  expect(world.calls).toHaveLength(10)

  await leaveCharge(world, 'org_7')
  await advanceTime(30_500)
  expect(world.fakeApi.ledger.effects).toHaveLength(1)
})

test("start() finds an entry that was stored after another client's last poll", async () => {
  const world = setUp()
  world.billing.start()
  await advanceTime(1)
  await leaveCharge(world, 'late')
  world.anotherClient({ scope: 'late' }).start()
  await advanceTime(3000)
  expect(world.fakeApi.ledger.effects).toHaveLength(1)
})

test('emits one "left-alone" event for all entries of other scopes, and again only if the count changes', async () => {
  const world = setUp()
  const counts = (): number[] => world.events.flatMap((event) => (event.type === 'left-alone' ? [event.count] : []))

  for (const scope of ['a', 'b']) await leaveCharge(world, scope)
  world.billing.start()
  await advanceTime(300_000)
  await settled(world.billing.resume())
  expect(counts()).toEqual([2])

  await leaveCharge(world, 'a', 'order-2')
  await advanceTime(300_000)
  await settled(Promise.all(['a', 'b'].map((scope) => world.anotherClient({ scope }).resume())))
  await advanceTime(300_000)
  expect(counts()).toEqual([2, 3, 0])
})

test('a wake-up cuts short the backoff of a long outage', { tags: 'full' }, async () => {
  await inPage(async (page) => {
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(503)] } })
    billing.start()
    await settled(billing.recordUsage({ meter: 'tokens', quantity: 1 }, { operationId: 'job-1', background: true }))
    await advanceTime(3_600_000)
    fakeApi.faults.clear()
    page.fire('online')
    await advanceTime(2100)
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })
})
