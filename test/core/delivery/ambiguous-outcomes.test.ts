/** A charge that may have taken effect, or is about to, must never be reported as failed. */
import { memoryJournal } from 'billonce'
import type { BillingClient, Credentials, Outcome } from 'billonce'
import { retryRejected } from 'billonce/admin'
import { createFakeApi, status } from 'billonce/testing'
import { expect, test } from 'vitest'
import {
  createJournalError,
  expectIdenticalRequests,
  interceptJournal,
  MAX_LEASE_MS,
  slowJournal,
  startCrashableClient,
} from './fault-injection.ts'
import { coffee, advanceTime, SCOPE, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const ref = { kind: 'charge', ...order }
const declined = status(402, { request: 1, body: { error: { code: 'card_declined' } } })

test.each(['call', 'start'] as const)(
  'stays unknown after a crash in flight, then missing credentials, then a 401 (by %s)',
  async (how) => {
    const world = { fakeApi: createFakeApi({ faults: [status(401, { attempt: 2 })] }), journal: memoryJournal() }
    const turn = async (billing: BillingClient): Promise<Outcome | undefined> => {
      if (how === 'call') return await settled(billing.charge(coffee, order))
      let isTried = false
      billing.subscribe(({ type }) => {
        isTried ||= type === 'held' || type === 'attempt-ended'
      })
      const stop = billing.start()
      while (!isTried) await advanceTime(10)
      stop()
      return await billing.find(ref)
    }
    startCrashableClient(world, {}, { at: 'fetch', call: 1, side: 'after' })
      .billing.charge(coffee, order)
      .catch(() => {})
    await advanceTime(MAX_LEASE_MS)
    expect(world.fakeApi.ledger.effects).toHaveLength(1)

    const signedOut = startCrashableClient(world, {
      credentials: () => Promise.reject(new Error('signed out')),
    })
    expect(await turn(signedOut.billing)).toMatchObject({ status: 'unknown', reason: 'no-credentials' })
    signedOut.kill()
    await advanceTime(MAX_LEASE_MS)

    const { billing } = startCrashableClient(world)
    expect(await turn(billing)).toMatchObject({ status: 'unknown', delivery: 'continues', reason: 'unauthorized' })
    await expect(billing.cancel(ref)).rejects.toMatchObject({ code: 'ERR_NOT_CANCELABLE' })
    await expect(settled(billing.charge(coffee, { ...order, revision: 2 }))).rejects.toMatchObject({
      code: 'ERR_REVISION_REFUSED',
    })
    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(world.fakeApi)
  },
)

test.each(['the same client', 'another process'])(
  'canceling a queued charge from %s as it is being sent either cancels or charges, never both',
  async (who) => {
    const seen = new Set<string>()

    for (let delayMs = 0; delayMs <= 100; delayMs += 5) {
      const credentials = async (): Promise<Credentials> => {
        await new Promise((resolve) => setTimeout(resolve, 60))
        return { scope: SCOPE, headers: { authorization: 'Bearer sk_test' } }
      }
      const { billing, anotherClient, fakeApi } = setUp({
        journal: slowJournal(memoryJournal(), 10),
        client: { credentials },
      })
      const { key } = await settled(billing.charge(coffee, { ...order, background: true }))
      const canceling = who === 'another process' ? anotherClient() : billing
      await advanceTime(delayMs)
      const canceled = await settled(canceling.cancel(ref).catch((error: unknown) => error))
      await advanceTime(60_000)
      const end = await settled(billing.find({ key }))
      if (canceled instanceof Error) expect(canceled).toMatchObject({ code: 'ERR_NOT_CANCELABLE' })
      else expect(canceled).toMatchObject({ status: 'canceled' })
      expect(end?.status).toBe(canceled instanceof Error ? 'succeeded' : 'canceled')
      expect(fakeApi.ledger.requests).toHaveLength(canceled instanceof Error ? 1 : 0)
      seen.add(end?.status ?? '')
    }
    expect(seen).toEqual(new Set(['succeeded', 'canceled']))
  },
)

test.each<[string, (billing: BillingClient) => Promise<Outcome>]>([
  ['a charge', (billing) => billing.charge(coffee, order)],
  ['its second revision', (billing) => billing.charge(coffee, { ...order, revision: 2 })],
  ['retryRejected', (billing) => retryRejected(billing, ref)],
])('does not report a rejection of %s that the journal failed to store', async (what, call) => {
  const inner = memoryJournal()
  let isReadOnly = false
  const journal = interceptJournal(inner, ({ method }, run) =>
    isReadOnly && method === 'replace' ? Promise.reject(createJournalError()) : run(),
  )
  const { billing, anotherClient, fakeApi } = setUp({ journal, client: { operationIds: 'local' } })

  if (what !== 'a charge') {
    fakeApi.faults.add(declined)
    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'rejected' })
    fakeApi.faults.clear()
  }
  // Fail the journal while the request is in flight, so that the attempt itself is already stored.
  fakeApi.faults.add(status(402, { body: { error: { code: 'card_declined' } } }))
  const away = anotherClient({
    fetch: async (input, init) => {
      isReadOnly = true
      return await fakeApi.fetch(input, init)
    },
  })
  const told = await settled(call(away).catch((error: unknown) => error))
  expect(told).not.toMatchObject({ status: 'rejected' })
  expect(told).toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', sentByThisCall: true })

  // A retry with the same key may still charge, so the rejection was not final.
  isReadOnly = false
  fakeApi.faults.clear()
  await advanceTime(MAX_LEASE_MS)
  expect(await settled(anotherClient().resume())).toMatchObject({ total: 1, succeeded: 1 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test.each([
  ['no scope', undefined],
  ['an empty scope', ''],
  ['null', null],
])("sends nothing if the credentials' scope is %s after a logout", async (_what, scope) => {
  let login: Credentials = { scope: SCOPE, headers: { authorization: 'Bearer alice' } }
  const { billing, fakeApi } = setUp({ client: { credentials: () => login } })

  await settled(billing.charge(coffee, order))
  // The browser would attach the next visitor's cookie to any request.
  login = { scope: scope as unknown as string, headers: {} }
  expect(await settled(billing.charge(coffee, { operationId: 'order-2' }))).toMatchObject({
    status: 'deferred',
    reason: expect.stringMatching(/^(?:other-login|no-credentials)$/) as string,
    attempts: 0,
  })

  const stop = billing.start()
  await advanceTime(600_000)
  stop()
  expect(fakeApi.ledger.requests).toHaveLength(1)
})
