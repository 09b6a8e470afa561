/** A charge in each state, and evidence about it. A test file that uses these must call `virtualTime()`. */
import type { EntryState } from 'billonce/admin'
import { loseResponse, savedFailure, status } from 'billonce/testing'
import { expect } from 'vitest'
import { advanceTime, coffee, listAllEntries, settled, setUp } from '../support/world.ts'
import type { World } from '../support/world.ts'

export const HOUR_MS = 3_600_000
export const DAY_MS = 24 * HOUR_MS
export const order = { operationId: 'order-1' }
export const ref = { kind: 'charge', ...order }
export const oneAttempt = { retry: { maxAttempts: 1 } }

export const receipt = { id: 'ch_000001', amount: coffee.amount, currency: coffee.currency, status: 'succeeded' }
export const webhook = { source: 'webhook', found: 'applied', receipt } as const
export const decision = { source: 'decision', by: 'Ada, finance', why: 'bank statement of 3 May' } as const
export const notApplied = { ...decision, found: 'not-applied' } as const

/** Sets up a charge in each state. Any request that may have taken effect was sent two hours ago. */
const inState: Readonly<Record<EntryState, () => Promise<World>>> = {
  async pending() {
    return await charged({ fakeApi: { faults: [status(429, { attempt: 1, headers: { 'retry-after': '36000' } })] } }, 0)
  },
  async sending() {
    return await charged({ client: oneAttempt, fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
  },
  async accepted() {
    return await charged({ fakeApi: { paymentMethods: { pm_card: { status: 'processing' } } } })
  },
  async unknown() {
    return await charged({ fakeApi: { faults: [savedFailure(500, { afterEffect: true })] } })
  },
  async succeeded() {
    return await charged({})
  },
  async rejected() {
    return await charged({ fakeApi: { paymentMethods: { pm_card: { declined: 'card_declined' } } } })
  },
  async canceled() {
    const world = await charged({ fakeApi: { faults: [status(429, { attempt: 1 })] } })
    await settled(world.billing.cancel(ref))
    return world
  },
}

export async function charged(options: Parameters<typeof setUp>[0], waitMs = 2 * HOUR_MS): Promise<World> {
  const world = setUp(options)
  await settled(world.billing.charge(coffee, order))
  if (waitMs > 0) await advanceTime(waitMs)
  return world
}

export async function inStateOf(state: EntryState): Promise<World> {
  const world = await inState[state]()
  expect(await listAllEntries(world.billing)).toMatchObject([{ state }])
  return world
}

/** Serializes the stored entries, to assert that nothing has changed. */
export async function stored({ journal }: World): Promise<string> {
  return JSON.stringify((await journal.list({}, 10)).entries)
}
