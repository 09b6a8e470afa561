/** Events arrive in order, contain no personal data, and listeners cannot break a payment. */
import type { BillingEvent } from 'billonce'
import { cutBody, loseResponse, savedFailure, status } from 'billonce/testing'
import { expect, test, vi } from 'vitest'
import { createJournalError, interceptJournal } from '../delivery/fault-injection.ts'
import { advanceTime, coffee, SCOPE, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }

test('emits each step of a charge with a lost response, in order', async () => {
  const { billing, events } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })

  const { key } = await settled(billing.charge(coffee, order))
  const steps = events.filter(
    ({ type }) => type === 'state' || type === 'retry-scheduled' || type.startsWith('attempt-'),
  )
  expect(steps.map(({ type }) => type)).toEqual([
    'state',
    'attempt-began',
    'attempt-ended',
    'retry-scheduled',
    'attempt-began',
    'state',
    'attempt-ended',
  ])
  expect(steps).toMatchObject([
    { to: 'sending' },
    { attempt: 1, windowEndsAtMs: expect.any(Number) },
    { attempt: 1, result: 'unclear', why: 'network' },
    { by: 'call' },
    { attempt: 2 },
    { from: 'sending', to: 'succeeded' },
    { attempt: 2, result: 'succeeded', status: 200, markedReplay: true },
  ])
  expect(events.every((event) => 'key' in event && event.key === key && event.atMs > 0)).toBe(true)
})

test('emits a state change only after it is stored', async () => {
  const world = setUp()
  const steps: string[] = []
  const journal = interceptJournal(world.journal, async (call, run) => {
    const result = await run()
    if (call.method === 'insert' || call.method === 'replace') steps.push(call.method)
    return result
  })
  const billing = world.anotherClient({ journal })
  billing.subscribe((event) => {
    if (event.type === 'state') steps.push(event.to)
  })

  await settled(billing.charge(coffee, order))
  expect(steps).toEqual(['insert', 'sending', 'replace', 'succeeded'])
})

test('a throwing listener affects neither the call nor other listeners', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
  const heard: BillingEvent[] = []
  billing.subscribe(() => {
    throw new Error('observer')
  })
  billing.subscribe((event) => heard.push(event))

  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
  expect(heard.length).toBeGreaterThan(4)
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('a listener may charge, close or unsubscribe from inside the callback', async () => {
  const { billing, fakeApi } = setUp()
  const inner: Promise<unknown>[] = []
  let calls = 0
  const stop = billing.subscribe((event) => {
    calls += 1
    if (event.type === 'attempt-began' && inner.length === 0)
      inner.push(billing.charge(coffee, { operationId: 'order-2' }))
    stop()
  })

  await settled(billing.charge(coffee, order))
  expect(calls).toBe(1)

  await settled(Promise.all(inner))
  const other: Promise<unknown>[] = []
  billing.subscribe((event) => {
    if (event.type === 'attempt-began') other.push(billing.charge(coffee, { operationId: 'order-3' }))
  })
  await settled(billing.charge(coffee, { operationId: 'order-4' }))
  await settled(Promise.all(other))
  expect(fakeApi.ledger.effects).toHaveLength(3)
})

test('a listener that subscribes again gets each event once', async () => {
  const { billing, events } = setUp()
  const heard: BillingEvent[] = []
  const listenOnce = (): void => {
    const stop = billing.subscribe((event) => {
      stop()
      if (heard.push(event) < 100) listenOnce()
    })
  }
  listenOnce()

  await settled(billing.charge(coffee, order))
  expect(heard).toEqual(events)
})

test('a listener that another one has just unsubscribed is not called', async () => {
  const { billing } = setUp()
  const heard: BillingEvent[] = []
  billing.subscribe(() => stop())
  const stop = billing.subscribe((event) => heard.push(event))

  await settled(billing.charge(coffee, order))
  expect(heard).toEqual([])
})

test('unsubscribes each subscription separately, even for the same listener', async () => {
  const { billing } = setUp()
  let heard = 0
  const listener = (event: BillingEvent): void => {
    if (event.type === 'attempt-began') heard += 1
  }
  const [first, second] = [billing.subscribe(listener), billing.subscribe(listener)]

  await settled(billing.charge(coffee, order))
  expect(heard).toBe(2)

  first()
  first()
  await settled(billing.charge(coffee, { operationId: 'order-2' }))
  expect(heard).toBe(3)

  second()
  await settled(billing.charge(coffee, { operationId: 'order-3' }))
  expect(heard).toBe(3)
})

test('events contain no body, credentials, operation ID, scope or URL', { tags: 'full', timeout: 30_000 }, async () => {
  const secrets = [
    'secret-token',
    'operation-secret',
    'cus_secret',
    'pm_secret',
    'meter-secret',
    'description-secret',
    'metadata-secret',
    'account-secret',
    'cause-secret',
    SCOPE,
    'billing.test',
    'card_declined',
    'The card was declined',
  ]
  const world = setUp({
    client: { credentials: { authorization: 'Bearer secret-token' }, retry: { maxAttempts: 3 } },
    fakeApi: {
      paymentMethods: { pm_secret: { status: 'requires_action', nextAction: { url: 'https://secret-token.test' } } },
      faults: [
        loseResponse({ request: 1 }),
        status(429, { request: 4 }),
        cutBody({ request: 5 }),
        savedFailure(500, { request: 7 }),
        status(400, { request: 10, body: { error: { code: 'cause-secret', message: 'description-secret' } } }),
        status(422, { request: 12, body: { error: { code: 'idempotency_key_reused' } } }),
      ],
    },
  })
  const { billing, events } = world
  let isFailing = false
  const journal = interceptJournal(world.journal, (_call, run) =>
    isFailing ? Promise.reject(new Error('cause-secret')) : run(),
  )
  const clients = [billing, world.anotherClient({ journal }), world.anotherClient({ scope: 'scope-secret' })]
  for (const client of clients.slice(1)) client.subscribe((event) => events.push(event))
  const params = {
    // A long number, because a short one could appear in a timestamp or key by chance.
    amount: 987_654_321_012,
    currency: 'eur',
    customer: 'cus_secret',
    description: 'description-secret',
    metadata: { note: 'metadata-secret' },
  }
  const stops = clients.map((client) => client.start())

  for (let number = 1; number <= 10; number += 1) {
    for (const [index, client] of clients.entries()) {
      const operationId = `operation-secret-${number}-${index}`
      isFailing = number === 5
      const method = ['pm_card', 'pm_declined', 'pm_secret'][number % 3]!
      const calls = [
        client.charge({ ...params, paymentMethod: method }, { operationId, background: number % 2 === 0 }),
        client.recordUsage({ meter: 'meter-secret', quantity: 1, customer: 'cus_secret' }, { operationId }),
        client.consumeCredits({ amount: 1, account: 'account-secret' }, { operationId }),
      ]
      await settled(Promise.allSettled(calls))
      await client.cancel({ kind: 'charge', operationId }).catch(() => {})
    }
  }
  isFailing = false
  await advanceTime(3_600_000)
  for (const stop of stops) stop()
  expect(new Set(events.map((event) => event.type)).size).toBeGreaterThanOrEqual(5)

  const told = JSON.stringify(events)
  for (const secret of secrets) expect(told).not.toContain(secret)
  expect(told).not.toContain('scope-secret')
  expect(told).not.toContain('987654321012')
  expect(world.fakeApi.ledger.duplicates()).toEqual([])
  expect(world.fakeApi.ledger.summary().keysWithOtherBytes).toBe(0)
})

test('errors and outcomes contain no credentials, and errors no body', async () => {
  const world = setUp({ client: { credentials: { authorization: 'Bearer secret-token' } } })
  const private1 = { ...coffee, description: 'description-secret' }

  await settled(world.billing.charge(private1, order))
  const failing = world.anotherClient({
    journal: interceptJournal(world.journal, () => Promise.reject(createJournalError())),
  })
  const errors: unknown[] = []
  const keep = (error: unknown): void => void errors.push(error)
  await settled(world.billing.charge({ ...private1, amount: 987_654_321_012 }, order).catch(keep))
  await settled(failing.charge(private1, order).catch(keep))
  await settled(world.billing.charge(private1, { ...order, signal: AbortSignal.abort('gone') }).catch(keep))
  await settled(world.billing.charge({ ...private1, amount: 0.5 }, { operationId: 'order-2' }).catch(keep))
  await settled(world.billing.cancel({ kind: 'charge', ...order }).then(keep, keep))
  await settled(world.billing.charge(private1, { ...order, revision: 2 }).then(() => {}, keep))
  expect(errors).toHaveLength(5)
  for (const error of errors) {
    const text = `${String(error)} ${JSON.stringify(error)} ${(error as Error).stack}`
    expect(text).not.toMatch(/secret-token|description-secret|987654321012|cus_1/)
    expect(text).not.toMatch(/(?:not|nothing was) charged/i)
    expect(error).toMatchObject({ code: expect.stringMatching(/^ERR_/), sentByThisCall: false })
  }
})

test('emits "held" only after the reason is stored in the journal', async () => {
  const { billing } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
  const read: Promise<unknown>[] = []
  billing.subscribe((event) => {
    if (event.type === 'attempt-ended') vi.stubGlobal('navigator', { onLine: false })
    if (event.type === 'held') read.push(billing.find({ kind: 'charge', ...order }))
  })

  await settled(billing.charge(coffee, order))
  vi.unstubAllGlobals()
  expect(await Promise.all(read)).toEqual([expect.objectContaining({ status: 'unknown', reason: 'offline' })])
})
