/** No connection to the server opens. Then nothing was sent, and the outcome says so; but only if that holds for every attempt. */
import { backend, forgetfulJournal, standard } from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import { createReceiver, loseReply, status } from 'billonce/testing'
import type { Fault } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { outageOf } from '../../support/outage.ts'
import { coffee, pass, setUp, settled, viewsOf, virtualTime } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const ref = { kind: 'charge', ...order }
const HOUR_MS = 3_600_000
const notSent = { status: 'deferred', reason: 'not-sent' }

function duringOutage({ faults = [], ...client }: Partial<BillingClientOptions> & { faults?: Fault[] } = {}) {
  const receiver = createReceiver({ faults, requiresKey: false })
  const outage = outageOf(receiver)
  return { ...setUp({ client: { fetch: outage.fetch, ...client } }), receiver, outage }
}

/** What the background does in this time. */
async function runFor(billing: BillingClient, ms: number): Promise<void> {
  const stop = billing.start()
  await pass(ms)
  stop()
}

test('a charge that never had a connection is certainly not done: the caller reads why, and may cancel it', async () => {
  const { billing, receiver, outage, events } = duringOutage()
  expect(await settled(billing.charge(coffee, order))).toMatchObject({
    ...notSent,
    attempts: 5,
    hint: 'The last attempt had no reply: ECONNREFUSED.',
  })
  expect(events).toContainEqual(
    expect.objectContaining({ type: 'attempt-ended', result: 'not-sent', why: 'network', networkCode: 'ECONNREFUSED' }),
  )
  expect(await settled(billing.cancel(ref))).toMatchObject({ status: 'canceled', by: 'caller' })
  outage.isDown = false
  await runFor(billing, HOUR_MS)
  expect(receiver.ledger.requests).toHaveLength(0)
})

test('another process reads the same, and finishes the charge when the server is back', async () => {
  const { billing, another, receiver, outage } = duringOutage()
  await settled(billing.charge(coffee, order))
  const next = another()
  expect(await settled(next.find(ref))).toMatchObject(notSent)
  outage.isDown = false
  expect(await settled(next.resume())).toMatchObject({ total: 1, succeeded: 1 })
  expect(receiver.ledger.effects).toHaveLength(1)
})

describe('is not said if one attempt may have left:', () => {
  test('the first', async () => {
    const { billing, outage, receiver } = duringOutage({ faults: [loseReply()], retry: { maxAttempts: 1 } })
    outage.isDown = false
    await settled(billing.charge(coffee, order))
    outage.isDown = true
    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'unknown', attempts: 2 })
    await expect(settled(billing.cancel(ref))).rejects.toMatchObject({ code: 'ERR_NOT_CANCELABLE' })
    expect(receiver.ledger.effects).toHaveLength(1)
  })

  test('one that was followed by more refused connections than an entry lists', async () => {
    const { billing, outage } = duringOutage({ faults: [loseReply()], retry: { maxAttempts: 1 } })
    outage.isDown = false
    await settled(billing.charge(coffee, order))
    outage.isDown = true
    for (let attempt = 0; attempt < 40; attempt += 1) await settled(billing.charge(coffee, order))
    expect(await settled(billing.find(ref))).toMatchObject({ status: 'unknown', attempts: 41 })
  })

  test('one of a process that crashed before it could record the end', async () => {
    const { billing, another, journal } = duringOutage({ retry: { maxAttempts: 1 } })
    const never = (() => new Promise(() => {})) as typeof fetch
    void another({ fetch: never }).charge(coffee, order)
    await pass(10)
    expect(await settled(journal.history({ scope: 'org_42/test', ...ref }))).toMatchObject([{ state: 'sending' }])
    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'unknown', attempts: 2 })
  })

  test('one of another journal, which was wiped', async () => {
    const { billing } = duringOutage()
    const outcome = billing.charge(coffee, { ...order, eventAtMs: Date.now() - HOUR_MS })
    expect(await settled(outcome)).toMatchObject({ status: 'unknown', reason: 'no-clear-reply' })
  })

  test('one with another card, to a backend that goes by the name', async () => {
    const { billing, outage } = duringOutage({
      dialect: backend(),
      faults: [loseReply()],
      retry: { maxAttempts: 1 },
    })
    outage.isDown = false
    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'unknown' })
    outage.isDown = true
    const another = billing.charge({ ...coffee, paymentMethod: 'pm_2' }, order)
    expect(await settled(another)).toMatchObject({ status: 'unknown' })
  })
})

describe.each(['shared', 'own'] as const)('a worker delivers as long as without that proof (names: %s):', (names) => {
  test('a charge is not canceled after an hour, but when its first key would be too old', async () => {
    const { billing, receiver, outage } = duringOutage({ names })
    const untilMs = Date.now() + 23 * HOUR_MS
    expect(await settled(billing.charge(coffee, order))).toMatchObject({ ...notSent, sendBeforeAtMs: untilMs })
    await runFor(billing, 22 * HOUR_MS)
    expect(await settled(billing.find(ref))).toMatchObject({ ...notSent, sendBeforeAtMs: untilMs })
    await settled(billing.charge(coffee, { operationId: 'order-2' }))
    outage.isDown = false
    await runFor(billing, 600_000)
    expect(receiver.ledger.effects).toHaveLength(2)

    outage.isDown = true
    await settled(billing.charge(coffee, { operationId: 'order-3' }))
    await runFor(billing, 23 * HOUR_MS + 600_000)
    const late = await settled(billing.find({ ...ref, operationId: 'order-3' }))
    expect(late).toMatchObject({ status: 'canceled', by: 'send-before' })
  })

  test('nor is it by a refusal to take it up in between', async () => {
    const { billing, receiver, outage } = duringOutage({ names, faults: [status(429, { attempt: 1 })] })
    await settled(billing.charge(coffee, order))
    outage.isDown = false
    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'deferred', reason: 'rate-limited' })
    await pass(2 * HOUR_MS)
    expect(await settled(billing.resume())).toMatchObject({ succeeded: 1, canceled: 0 })
    expect(receiver.ledger.effects).toHaveLength(1)
  })
})

test('a write for which the server takes no key is sent when the server is back, once', async () => {
  const { billing, receiver, outage } = duringOutage({ dialect: standard({ withoutKey: ['charge'] }) })
  expect(await settled(billing.charge(coffee, order))).toMatchObject(notSent)
  outage.isDown = false
  await runFor(billing, HOUR_MS)
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
  expect(receiver.ledger.effects).toHaveLength(1)
})

test('an attempt that times out before it has a connection is one of these, and never leaves later', async () => {
  const receiver = createReceiver()
  const slow = Object.assign((() => Promise.reject(new Error('unused'))) as typeof fetch, {
    async transport(input: string, init: RequestInit, mayLeave: () => boolean) {
      await new Promise((resolve) => setTimeout(resolve, 2000))
      if (!mayLeave()) throw new Error('too late')
      return await receiver.fetch(input, init)
    },
  })
  const { billing } = setUp({ client: { fetch: slow, retry: { maxAttempts: 1, attemptTimeoutMs: 1000 } } })
  expect(await settled(billing.charge(coffee, order))).toMatchObject(notSent)
  await pass(5000)
  expect(receiver.ledger.requests).toHaveLength(0)
  expect(await viewsOf(billing)).toMatchObject([{ attempts: [{ result: 'not-sent', why: 'timeout' }] }])
})

test('a fetch that proves nothing leaves it unknown', async () => {
  const down = (() => Promise.reject(new TypeError('Failed to fetch'))) as typeof fetch
  const { billing } = setUp({ client: { fetch: down, journal: forgetfulJournal() } })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'unknown', delivery: 'continues' })
})
