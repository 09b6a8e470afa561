/**
 * A scenario that emits almost every event type: lost responses, a 503, a decline, a conflict, a journal failure, a
 * restart, evidence and a contradiction.
 */
import { createBillingClient, memoryJournal } from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import { recordEvidence } from 'billonce/admin'
import type { JournalStore } from 'billonce/extend'
import { createFakeApi, loseResponse, status } from 'billonce/testing'
import type { FakeApi } from 'billonce/testing'
import { interceptJournal, MAX_LEASE_MS } from '../core/delivery/fault-injection.ts'
import { advanceTime, BASE_URL, settled } from '../support/world.ts'

/** A long number, because a short one could appear in a timestamp or duration by chance. */
export const AMOUNT = 987_654_321_012

/** Strings that must never appear in an event, span or metric. */
export const SECRETS = [
  'token-secret',
  'operation-secret',
  'scope-secret',
  'cus_secret',
  'pm_secret',
  'description-secret',
  'metadata-secret',
  'meter-secret',
  'account-secret',
  'cause-secret',
  'message-secret',
  'person-secret',
  'request-id-secret',
  'receipt-secret',
  'card_declined',
  'The card was declined',
  'billing.test',
  String(AMOUNT),
]

const charge = {
  amount: AMOUNT,
  currency: 'eur',
  customer: 'cus_secret',
  paymentMethod: 'pm_secret',
  description: 'description-secret',
  metadata: { note: 'metadata-secret' },
} as const

export interface EventScenario {
  readonly fakeApi: FakeApi
  /** The idempotency key of each case. */
  readonly keys: Readonly<Record<'lost' | 'overloaded' | 'declined' | 'restarted' | 'unrecorded' | 'evidence', string>>
}

/** @param observe called with each new client, and the name of the process that it simulates */
export async function runEventScenario(
  observe: (billing: BillingClient, process: string) => void,
): Promise<EventScenario> {
  const fakeApi = createFakeApi({
    faults: [
      loseResponse({ request: 1 }),
      status(503, {
        request: 3,
        headers: { 'x-request-id': 'request-id-secret' },
        body: { message: 'message-secret' },
      }),
      loseResponse({ when: ({ body }) => body.includes('receipt-secret-1'), times: 2 }),
      loseResponse({ when: ({ body }) => body.includes('receipt-secret-2') }),
    ],
  })
  const journal = memoryJournal()
  let isFailing = false
  const failing = interceptJournal(journal, ({ method }, run) =>
    isFailing && method === 'replace' ? Promise.reject(new Error('cause-secret')) : run(),
  )
  const options = (of: JournalStore): BillingClientOptions => ({
    baseUrl: BASE_URL,
    scope: 'scope-secret/test',
    journal: of,
    fetch: fakeApi.fetch,
    credentials: { authorization: 'Bearer token-secret' },
    retry: { maxAttempts: 2 },
  })
  const process = (name: string, of: JournalStore = journal): BillingClient => {
    const billing = createBillingClient(options(of))
    observe(billing, name)
    return billing
  }
  const first = process('first')
  const name = (id: string): { operationId: string } => ({ operationId: `operation-secret-${id}` })
  const lost = await settled(first.charge(charge, name('lost')))
  const overloaded = await settled(first.charge(charge, name('overloaded')))
  const declined = await settled(first.charge({ ...charge, paymentMethod: 'pm_declined' }, name('declined')))
  await settled(first.recordUsage({ meter: 'meter-secret', quantity: 3, customer: 'cus_secret' }, name('usage')))
  await settled(first.consumeCredits({ amount: 1, account: 'account-secret' }, name('credits')))

  // A duplicate, then a conflicting amount.
  await settled(first.charge(charge, name('lost')))
  await settled(first.charge({ ...charge, amount: AMOUNT + 1, customer: 'cus_secret-2' }, name('lost')).catch(() => {}))

  // Both responses are lost. The process exits, and a second one resumes the charge.
  const withReceipt = (number: number) => ({ ...charge, description: `receipt-secret-${number}` })
  const restarted = await settled(first.charge(withReceipt(1), name('restarted')))
  await settled(first.charge(withReceipt(1), { ...name('restarted'), revision: 2 }).catch(() => {}))
  await settled(first.close())
  await advanceTime(MAX_LEASE_MS)
  const second = process('second')
  await settled(second.resume())

  // The response arrives but cannot be stored.
  const third = process('third', failing)
  isFailing = true
  const unrecorded = await settled(third.charge(charge, name('unrecorded')))
  isFailing = false
  await advanceTime(MAX_LEASE_MS)
  await settled(second.resume())

  // The key expires without a result. One webhook then settles the charge, and another contradicts it.
  const open = await settled(second.charge(withReceipt(2), name('evidence')))
  await advanceTime(48 * 3_600_000)
  await settled(second.resume())
  const receipt = { id: 'ch_receipt-secret', amount: AMOUNT, currency: 'eur' }
  await settled(recordEvidence(second, { key: open.key }, { source: 'webhook', found: 'applied', receipt }))
  const no = { found: 'not-applied', code: 'card_declined', message: 'message-secret' } as const
  await settled(recordEvidence(second, { key: open.key }, { source: 'webhook', ...no }))
  await settled(
    recordEvidence(
      second,
      { key: open.key },
      { source: 'decision', by: 'person-secret', why: 'message-secret', found: 'applied', receipt },
    ),
  )
  return {
    fakeApi,
    keys: {
      lost: lost.key,
      overloaded: overloaded.key,
      declined: declined.key,
      restarted: restarted.key,
      unrecorded: unrecorded.key,
      evidence: open.key,
    },
  }
}
