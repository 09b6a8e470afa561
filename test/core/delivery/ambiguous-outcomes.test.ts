/** A charge that may have taken effect, or is about to, must never be reported as failed. */
import { memoryJournal } from 'billonce'
import type { BillingClient, Credentials, Outcome } from 'billonce'
import { createFakeApi, status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { retryRejected } from '../../../src/admin/retry.ts'
import {
  createJournalError,
  expectIdenticalRequests,
  interceptJournal,
  MAX_LEASE_MS,
  slowJournal,
  startCrashableClient,
} from './fault-injection.ts'
import { advanceTime, coffee, SCOPE, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const ref = { kind: 'charge', ...order }
const cardDeclined = { error: { code: 'card_declined' } }
const MINUTE_MS = 60_000

/** Continues the order's charge by calling `charge()` again. */
function retryByCall(billing: BillingClient): Promise<Outcome | undefined> {
  return settled(billing.charge(coffee, order))
}

/** Runs background delivery until it has sent the order's charge or held it back, and returns the stored outcome. */
async function retryInBackground(billing: BillingClient): Promise<Outcome | undefined> {
  const pollIntervalMs = 10
  let hasTried = false
  billing.subscribe(({ type }) => {
    hasTried ||= type === 'held' || type === 'attempt-ended'
  })

  const stop = billing.start()
  while (!hasTried) await advanceTime(pollIntervalMs)
  stop()

  return await billing.find(ref)
}

test.each([
  ['a repeated call', retryByCall],
  ['background delivery', retryInBackground],
])('keeps a charge unknown after a crash if %s has no credentials, then gets a 401', async (_how, retry) => {
  const world = { fakeApi: createFakeApi({ faults: [status(401, { attempt: 2 })] }), journal: memoryJournal() }

  // The first process crashes after sending the request, so it never learns that the customer was charged.
  const crashing = startCrashableClient(world, {}, { at: 'fetch', call: 1, side: 'after' })
  crashing.billing.charge(coffee, order).catch(() => {})
  await advanceTime(MAX_LEASE_MS)

  expect(world.fakeApi.ledger.effects).toHaveLength(1)

  // The second process cannot send anything.
  const signedOut = startCrashableClient(world, { credentials: () => Promise.reject(new Error('signed out')) })
  const withoutCredentials = await retry(signedOut.billing)

  expect(withoutCredentials).toMatchObject({ status: 'unknown', reason: 'no-credentials' })

  // The third process gets a 401, which says nothing about the first attempt.
  signedOut.kill()
  await advanceTime(MAX_LEASE_MS)
  const { billing } = startCrashableClient(world)
  const unauthorized = await retry(billing)

  expect(unauthorized).toMatchObject({ status: 'unknown', delivery: 'continues', reason: 'unauthorized' })
  await expect(billing.cancel(ref)).rejects.toMatchObject({ code: 'ERR_NOT_CANCELABLE' })
  await expect(settled(billing.charge(coffee, { ...order, revision: 2 }))).rejects.toMatchObject({
    code: 'ERR_REVISION_REFUSED',
  })

  const repeated = await settled(billing.charge(coffee, order))

  expect(repeated).toMatchObject({ status: 'succeeded' })
  expect(world.fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(world.fakeApi)
})

test.each(['the same client', 'another process'])(
  'either cancels or charges, never both, if %s cancels a queued charge as it is being sent',
  async (canceledBy) => {
    const journalLatencyMs = 10
    const credentialsLatencyMs = 60
    const loadCredentials = async (): Promise<Credentials> => {
      await new Promise((resolve) => setTimeout(resolve, credentialsLatencyMs))
      return { scope: SCOPE, headers: { authorization: 'Bearer sk_test' } }
    }
    const finalStatuses = new Set<string | undefined>()

    // Cancel a little later each time, so that each side wins the race at least once.
    for (let cancelAfterMs = 0; cancelAfterMs <= 100; cancelAfterMs += 5) {
      const { billing, anotherClient, fakeApi } = setUp({
        journal: slowJournal(memoryJournal(), journalLatencyMs),
        client: { credentials: loadCredentials },
      })
      const { key } = await settled(billing.charge(coffee, { ...order, background: true }))
      const cancelingClient = canceledBy === 'another process' ? anotherClient() : billing

      await advanceTime(cancelAfterMs)
      const cancelResult = await settled(cancelingClient.cancel(ref).catch((error: unknown) => error))
      await advanceTime(MINUTE_MS)
      const outcome = await settled(billing.find({ key }))
      finalStatuses.add(outcome?.status)

      const label = `cancel() after ${cancelAfterMs} ms`
      if (cancelResult instanceof Error) {
        expect(cancelResult, label).toMatchObject({ code: 'ERR_NOT_CANCELABLE' })
        expect(outcome?.status, label).toBe('succeeded')
        expect(fakeApi.ledger.requests, label).toHaveLength(1)
      } else {
        expect(cancelResult, label).toMatchObject({ status: 'canceled' })
        expect(outcome?.status, label).toBe('canceled')
        expect(fakeApi.ledger.requests, label).toHaveLength(0)
      }
    }

    expect(finalStatuses).toEqual(new Set(['succeeded', 'canceled']))
  },
)

test.each<[string, { followsDecline: boolean; send: (billing: BillingClient) => Promise<Outcome> }]>([
  ['a charge', { followsDecline: false, send: (billing) => billing.charge(coffee, order) }],
  ['a second revision', { followsDecline: true, send: (billing) => billing.charge(coffee, { ...order, revision: 2 }) }],
  ['retryRejected()', { followsDecline: true, send: (billing) => retryRejected(billing, ref) }],
])('throws if %s is declined but the journal cannot store the decline', async (_call, { followsDecline, send }) => {
  let isReadOnly = false
  const journal = interceptJournal(memoryJournal(), ({ method }, run) =>
    isReadOnly && method === 'replace' ? Promise.reject(createJournalError()) : run(),
  )
  const { billing, anotherClient, fakeApi } = setUp({ journal, client: { operationIds: 'local' } })

  if (followsDecline) {
    fakeApi.faults.add(status(402, { request: 1, body: cardDeclined }))
    expect(await settled(billing.charge(coffee, order)), 'first revision').toMatchObject({ status: 'rejected' })
    fakeApi.faults.clear()
  }

  // Fail the journal while the request is in flight, so that the attempt itself is already stored.
  fakeApi.faults.add(status(402, { body: cardDeclined }))
  const failingClient = anotherClient({
    fetch: async (input, init) => {
      isReadOnly = true
      return await fakeApi.fetch(input, init)
    },
  })

  const result = await settled(send(failingClient).catch((error: unknown) => error))

  expect(result).not.toMatchObject({ status: 'rejected' })
  expect(result).toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', sentByThisCall: true })

  // A retry with the same key may still charge, so the rejection was not final.
  isReadOnly = false
  fakeApi.faults.clear()
  await advanceTime(MAX_LEASE_MS)
  const resumed = await settled(anotherClient().resume())

  expect(resumed).toMatchObject({ total: 1, succeeded: 1 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test.each([
  ['missing', undefined],
  ['empty', ''],
  ['null', null],
])("sends nothing if the credentials' scope is %s after a logout", async (_label, scope) => {
  let credentials: Credentials = { scope: SCOPE, headers: { authorization: 'Bearer alice' } }
  const { billing, fakeApi } = setUp({ client: { credentials: () => credentials } })
  await settled(billing.charge(coffee, order))

  // The browser would attach the next visitor's cookie to any request.
  credentials = { scope: scope as unknown as string, headers: {} }
  const afterLogout = await settled(billing.charge(coffee, { operationId: 'order-2' }))

  expect(afterLogout).toMatchObject({
    status: 'deferred',
    reason: expect.stringMatching(/^(?:other-login|no-credentials)$/) as string,
    attempts: 0,
  })

  const stop = billing.start()
  await advanceTime(10 * MINUTE_MS)
  stop()

  expect(fakeApi.ledger.requests, 'only the charge before the logout').toHaveLength(1)
})
