/** Batches under a client: each operation has its own entry, attempt and outcome, and the receiver's ledger says what came of it. */
import { forgetfulJournal, standard } from 'billonce'
import type { BillingClient, BillingClientOptions, UsageParams } from 'billonce'
import { fetchInBatches, standardBatches } from 'billonce/batch'
import type { BatchOptions } from 'billonce/batch'
import { chaos, cutBody, delay, loseReply, loseRequest, resetAfter, savedFailure, status } from 'billonce/testing'
import type { Fault, LedgerRequest, Receiver, ReceiverOptions, Route, StatusOptions } from 'billonce/testing'
import { expect, test, vi } from 'vitest'
import { coffee, pass, setUp, settled, viewsOf, virtualTime } from '../support/world.ts'
import type { World } from '../support/world.ts'

virtualTime()

const OF_BATCHES = { kind: 'batch' } as const

interface BatchWorld extends World {
  /** What was on the wire: batches with their items, and what came alone. */
  readonly wire: () => { readonly path: string; readonly items: readonly LedgerRequest[] }[]
  readonly anotherInBatches: (options?: Partial<BillingClientOptions>) => BillingClient
}

function setUpBatches(
  receiverOptions: ReceiverOptions = {},
  client: Partial<BillingClientOptions> = {},
  options: BatchOptions & { between?: (receiver: Receiver) => typeof fetch } = {},
): BatchWorld {
  const { between, ...batchOptions } = options
  const atReceiver: typeof fetch = async (input, init) =>
    await (between?.(world.receiver) ?? world.receiver.fetch)(input, init)
  const inBatches = fetchInBatches(standardBatches(), { ...batchOptions, fetch: atReceiver })
  const own = { fetch: inBatches, concurrency: 100, ...client }
  const world: World = setUp({ receiver: receiverOptions, client: own })
  const { receiver, another } = world
  return {
    ...world,
    anotherInBatches: (more = {}) => another({ ...own, ...more }),
    wire: () => {
      const { requests } = receiver.ledger
      return requests
        .filter((request) => request.batch === undefined)
        .map((request) => ({ path: request.path, items: requests.filter(({ batch }) => batch === request.number) }))
    },
  }
}

const exported = (number: number, more: Partial<UsageParams> = {}): UsageParams => ({
  meter: 'exports',
  quantity: 1,
  metadata: { operation: `job-${number}` },
  ...more,
})

const record = (billing: BillingClient, number: number, more: Partial<UsageParams> = {}) =>
  billing.recordUsage(exported(number, more), { operationId: `job-${number}` })

const numbers = (count: number): number[] => Array.from({ length: count }, (_, index) => index + 1)

/** One effect for each, under one key with one body. */
function expectOnce({ ledger }: Receiver, count: number): void {
  expect(ledger.effects).toHaveLength(count)
  expect(ledger.duplicates()).toEqual([])
  expect(ledger.summary().keysWithOtherBytes).toBe(0)
}

/** The standard usage route, and what it refuses before it looks at the key. */
const choosy: Record<string, Route> = {
  'v1/usage': {
    kind: 'usage',
    idPrefix: 'us_',
    batchPath: 'v1/usage/batch',
    check: ({ meter }) => (meter === 'unknown' ? 'There is no such meter.' : undefined),
  },
}

const bodyOf = (init: RequestInit | undefined): string => init?.body as string

/** A receiver that takes a batch as a whole or not at all: one bad item and all is refused, as some metering services do. */
const asOne =
  (refusal: () => Response) =>
  (receiver: Receiver): typeof fetch =>
  async (input, init) =>
    (input as string).endsWith('/batch') && bodyOf(init).includes('unknown')
      ? refusal()
      : await receiver.fetch(input, init)

test('calls that are made together travel together, and each has its own outcome', async () => {
  const { billing, receiver, wire } = setUpBatches({ routes: choosy })
  const outcomes = await settled(
    Promise.all([
      record(billing, 1),
      record(billing, 2, { meter: 'unknown' }),
      record(billing, 3, { quantity: '0.25' }),
    ]),
  )
  expect(outcomes).toMatchObject([
    { status: 'succeeded', attempts: 1, receipt: { id: 'us_000001' } },
    { status: 'rejected', attempts: 1, rejection: { kind: 'invalid', code: 'parameter_invalid', status: 400 } },
    { status: 'succeeded', attempts: 1, receipt: { id: 'us_000002' } },
  ])
  expect(wire()).toMatchObject([{ path: '/v1/usage/batch', items: [{}, {}, {}] }])
  expectOnce(receiver, 2)
})

test('calls that are waited for share a request whatever the concurrency', async () => {
  const { billing, receiver, wire } = setUpBatches({}, { concurrency: 1 })
  await settled(Promise.all(numbers(50).map((number) => record(billing, number))))
  expect(wire().map(({ items }) => items.length)).toEqual([50])
  expectOnce(receiver, 50)
})

test('background delivery fills batches as far as its concurrency goes', async () => {
  const { billing, receiver, wire } = setUpBatches()
  await settled(
    Promise.all(
      numbers(400).map((number) =>
        billing.recordUsage(exported(number), { operationId: `job-${number}`, background: true }),
      ),
    ),
  )
  billing.start()
  await pass(10_000)
  expectOnce(receiver, 400)
  // It begins with one at a time, and has one more under way with each answer.
  expect(wire().length).toBeLessThan(20)
  await billing.close()
})

test('a lost reply to a batch is a lost reply to each of its items, which ask again under their keys', async () => {
  const { billing, receiver, wire } = setUpBatches({ faults: [loseReply({ ...OF_BATCHES, times: 1 })] })
  const outcomes = await settled(Promise.all(numbers(20).map((number) => record(billing, number))))
  expect(outcomes.every(({ status, attempts }) => status === 'succeeded' && attempts === 2)).toBe(true)
  expect(wire()[0]?.items).toHaveLength(20)
  expectOnce(receiver, 20)
})

test.each<[what: string, fault: Fault]>([
  ['lost on the way', loseRequest({ ...OF_BATCHES, times: 2 })],
  ['reset', resetAfter({ ...OF_BATCHES, times: 2 })],
  ['cut', cutBody({ ...OF_BATCHES, times: 2, keepBytes: 60 })],
  ['cut after the last byte of the JSON', cutBody({ ...OF_BATCHES, times: 2, framing: 'chunked' })],
  ['answered by a gateway', status(502, { ...OF_BATCHES, times: 2, afterEffect: true })],
  [
    'answered with a failure that is said to be stored',
    status(500, { ...OF_BATCHES, times: 2, afterEffect: true, headers: { 'idempotent-replayed': 'true' } }),
  ],
  ['answered by somebody’s page', status(200, { ...OF_BATCHES, times: 2, afterEffect: true })],
  ['refused by a gateway, though it was applied', status(400, { ...OF_BATCHES, times: 2, afterEffect: true })],
])('a batch that is %s has one effect for each item', async (_what, fault) => {
  const { billing, receiver } = setUpBatches({ faults: [fault] })
  const outcomes = await settled(Promise.all(numbers(20).map((number) => record(billing, number))))
  expect(outcomes.map(({ status: outcome }) => outcome)).toEqual(numbers(20).map(() => 'succeeded'))
  expectOnce(receiver, 20)
})

test('replies in another order reach the calls that they are for; those without a key reach nobody', async () => {
  for (const isNamed of [true, false]) {
    const between =
      (atReceiver: Receiver): typeof fetch =>
      async (input, init) => {
        const reply = (await (await atReceiver.fetch(input, init)).json()) as { items?: { key: string }[] }
        const items = reply.items?.toReversed().map(({ key, ...rest }) => (isNamed ? { key, ...rest } : rest))
        return Response.json(items ? { items } : reply)
      }
    const { billing, receiver } = setUpBatches({}, {}, { between })
    const calls = numbers(5).map((quantity) => record(billing, quantity, { quantity }))
    const outcomes = await settled(Promise.all(calls))
    expect(outcomes).toMatchObject(
      numbers(5).map((quantity) => ({ status: 'succeeded', receipt: { reply: { quantity } } })),
    )
    expect(outcomes.every(({ attempts }) => attempts === 1)).toBe(isNamed)
    expectOnce(receiver, 5)
  }
})

test('of a reply that leaves some out only those ask again', async () => {
  const isOdd = ({ body }: { body: string }) => /job-\d*[13579]"/.test(body)
  const { billing, receiver } = setUpBatches({ faults: [loseReply({ kind: 'usage', attempt: 1, when: isOdd })] })
  const outcomes = await settled(Promise.all(numbers(10).map((number) => record(billing, number))))
  expect(outcomes.map(({ attempts }) => attempts)).toEqual(numbers(10).map((number) => 1 + (number % 2)))
  expectOnce(receiver, 10)
})

test('a batch that is refused because of one item refuses that one only', async () => {
  const between = asOne(() => Response.json({ error: { code: 'invalid' } }, { status: 422 }))
  const { billing, receiver, wire } = setUpBatches({ routes: choosy }, {}, { between })
  const outcomes = await settled(
    Promise.all(numbers(10).map((number) => record(billing, number, number === 4 ? { meter: 'unknown' } : {}))),
  )
  expect(outcomes.map(({ status: outcome, attempts }) => `${outcome} ${attempts}`)).toEqual(
    numbers(10).map((number) => (number === 4 ? 'rejected 1' : 'succeeded 1')),
  )
  expect(wire().map(({ path }) => path)).toEqual(numbers(10).map(() => '/v1/usage'))
  expectOnce(receiver, 9)
})

test('an item that no answer settles, and that spoils every batch it is in, holds up nobody', async () => {
  // As a gateway that does not like what is in it: that proves nothing, so the item stays open.
  const page = () => new Response('<h1>Bad Request</h1>', { status: 400, headers: { 'content-type': 'text/html' } })
  const between = (receiver: Receiver): typeof fetch => {
    return async (input, init) => (bodyOf(init).includes('unknown') ? page() : await receiver.fetch(input, init))
  }
  const { billing, receiver } = setUpBatches({}, {}, { between })
  await settled(
    Promise.all(
      numbers(100).map((number) =>
        billing.recordUsage(exported(number, number === 1 ? { meter: 'unknown' } : {}), {
          operationId: `job-${number}`,
          background: true,
        }),
      ),
    ),
  )
  billing.start()
  await pass(300_000)
  expectOnce(receiver, 99)
  expect(await viewsOf(billing, { states: ['sending'] })).toMatchObject([{ operationId: 'job-1' }])
  await billing.close()
})

test.each<[what: string, code: number, of: StatusOptions]>([
  ['a refusal of a gateway', 400, {}],
  ['a 409 for keys at work', 409, { body: { error: { code: 'idempotency_key_in_progress' } } }],
  ['a 422 for keys that were used', 422, { body: { error: { code: 'idempotency_key_reused' } } }],
  ['a redirect', 308, { headers: { location: '/v1/usage/batch/' } }],
])('%s is no proof, so a refusal that follows it in the same attempt is not the last word', async (_what, code, of) => {
  const faults = [
    status(code, { ...OF_BATCHES, ...of, times: 1, afterEffect: true }),
    // Something in front of the receiver, which has taken the batch.
    status(400, { kind: 'usage', times: 1, when: ({ number }) => number > 3, body: { error: { code: 'odd' } } }),
  ]
  const { billing, receiver } = setUpBatches({ faults })
  const outcomes = await settled(Promise.all([record(billing, 1), record(billing, 2)]))
  expect(outcomes).toMatchObject([
    { status: 'succeeded', attempts: 2 },
    { status: 'succeeded', attempts: 1 },
  ])
  expectOnce(receiver, 2)
})

test('a batch that is put off waits for its time as a whole', async () => {
  const faults = [status(429, { ...OF_BATCHES, times: 1, headers: { 'retry-after': '30' } })]
  const { billing, receiver } = setUpBatches({ faults })
  const outcomes = await settled(Promise.all(numbers(5).map((number) => record(billing, number))))
  for (const outcome of outcomes) {
    expect(outcome).toMatchObject({ status: 'deferred', reason: 'rate-limited' })
    expect(outcome).toHaveProperty(
      'retryAfterMs',
      expect.toSatisfy((ms: number) => ms >= 30_000),
    )
  }
  expect(receiver.ledger.effects).toEqual([])
  billing.start()
  await pass(60_000)
  expectOnce(receiver, 5)
  await billing.close()
})

test('a failure that the receiver keeps for one item is told to that one', async () => {
  const { billing, receiver } = setUpBatches({ faults: [savedFailure(500, { kind: 'usage', times: 1 })] })
  const outcomes = await settled(Promise.all([record(billing, 1), record(billing, 2)]))
  expect(outcomes).toMatchObject([
    { status: 'unknown', delivery: 'ended', reason: 'recorded-failure', attempts: 2 },
    { status: 'succeeded', attempts: 1 },
  ])
  expectOnce(receiver, 1)
})

test('charges and credits go alone, and nobody’s event goes under another’s login', async () => {
  const { billing, receiver, wire, anotherInBatches } = setUpBatches()
  const other = anotherInBatches({ scope: 'org_7/test', credentials: { authorization: 'Bearer sk_other' } })
  const outcomes = await settled(
    Promise.all([
      record(billing, 1),
      record(other, 2),
      billing.charge(coffee, { operationId: 'order-1' }),
      record(billing, 3),
      billing.consumeCredits({ amount: 1 }, { operationId: 'image-1' }),
      record(other, 4),
      other.charge(coffee, { operationId: 'order-2' }),
    ]),
  )
  expect(new Set(outcomes.map(({ status: outcome }) => outcome))).toEqual(new Set(['succeeded']))
  const sent = wire().map(({ path, items }) => [path, ...new Set(items.map(({ account }) => account))])
  expect(sent.filter(([path]) => path === '/v1/usage/batch').map((batch) => batch.length)).toEqual([2, 2])
  const paths = sent.map(([path]) => path)
  expect(paths.filter((path) => path !== '/v1/usage/batch')).toEqual([
    '/v1/charges',
    '/v1/credits/consume',
    '/v1/charges',
  ])
  const accountOf = (name: string) => receiver.ledger.effectsOf({ name })[0]?.account
  expect(accountOf('job-1')).toBe(accountOf('job-3'))
  expect(accountOf('job-2')).toBe(accountOf('job-4'))
  expect(accountOf('job-1')).not.toBe(accountOf('job-2'))
})

test('the attempt of one that takes too long ends, and the others have their reply', async () => {
  const { billing, receiver, wire, anotherInBatches } = setUpBatches({
    faults: [delay(5000, { kind: 'usage', attempt: 1 })],
  })
  const hasty = anotherInBatches({ retry: { attemptTimeoutMs: 1000, maxAttempts: 50 } })
  const outcomes = await settled(Promise.all([record(hasty, 1), record(billing, 2), record(billing, 3)]))
  expect(outcomes.map(({ status: outcome }) => outcome)).toEqual(['succeeded', 'succeeded', 'succeeded'])
  expect(outcomes[0]?.attempts).toBeGreaterThan(1)
  expect(outcomes.slice(1).map(({ attempts }) => attempts)).toEqual([1, 1])
  // While its batch is on the wire, it asks alone.
  expect(wire().map(({ items }) => items.length)).toEqual([
    3,
    ...wire()
      .slice(1)
      .map(() => 0),
  ])
  expectOnce(receiver, 3)
})

test('the same event named by two devices behind one fetch is in no batch twice, and has one effect', async () => {
  const { billing, receiver, wire, anotherInBatches } = setUpBatches()
  const device = anotherInBatches({ journal: forgetfulJournal() })
  const outcomes = await settled(
    Promise.all([record(billing, 1), record(device, 1), record(billing, 2), record(device, 2)]),
  )
  expect(new Set(outcomes.map(({ status: outcome }) => outcome))).toEqual(new Set(['succeeded']))
  expect(wire().map(({ path, items }) => [path, new Set(items.map(({ key }) => key)).size])).toEqual([
    ['/v1/usage', 0],
    ['/v1/usage', 0],
    ['/v1/usage/batch', 2],
  ])
  expectOnce(receiver, 2)
})

test('an hour that passes between the begin and the batch keeps it from leaving; it is asked again afresh', async () => {
  const { billing, receiver } = setUpBatches({}, {}, { maxWaitMs: 100 })
  const replies = Promise.all([record(billing, 1), record(billing, 2)])
  await pass(50)
  expect(receiver.ledger.requests).toEqual([])
  vi.setSystemTime(Date.now() + 3_600_000)
  await pass(60)
  expect(receiver.ledger.requests).toEqual([])
  expect(await settled(replies)).toMatchObject([
    { status: 'succeeded', attempts: 2 },
    { status: 'succeeded', attempts: 2 },
  ])
  expectOnce(receiver, 2)
})

test('what was sent in batches and never answered is settled by the next client, which sends one by one', async () => {
  const { billing, receiver, another } = setUpBatches({ faults: [loseReply()] }, { retry: { maxAttempts: 2 } })
  const outcomes = await settled(Promise.all(numbers(5).map((number) => record(billing, number))))
  expect(outcomes).toMatchObject(numbers(5).map(() => ({ status: 'unknown', delivery: 'continues' })))
  receiver.faults.clear()
  const plain = another({ fetch: receiver.fetch })
  await settled(plain.resume())
  expect(await settled(viewsOf(plain, { states: ['succeeded'] }))).toHaveLength(5)
  expectOnce(receiver, 5)
})

test('a key that stands in quotes in its header is the same key in a batch', async () => {
  const quoted = { dialect: standard({ keyFormat: 'quoted' }), retry: { maxAttempts: 1 } }
  const { billing, receiver, another } = setUpBatches({ faults: [loseReply()] }, quoted)
  await settled(Promise.all([record(billing, 1), record(billing, 2)]))
  receiver.faults.clear()
  await settled(another({ fetch: receiver.fetch }).resume())
  expectOnce(receiver, 2)
})

test.each([1, 2, 3, 4, 5])(
  'whatever goes wrong, with batches and with items, each has one effect (seed %i)',
  async (seed) => {
    const faults = [
      chaos({ ...OF_BATCHES, seed, probability: 0.4, times: 40 }),
      chaos({ kind: 'usage', seed: seed + 100, probability: 0.3, timesPerKey: 4 }),
    ]
    const { billing, receiver, anotherInBatches } = setUpBatches({ faults }, { retry: { baseDelayMs: 20 } })
    const other = anotherInBatches()
    await settled(
      Promise.all(
        numbers(150).map((number) =>
          (number % 2 ? billing : other).recordUsage(exported(number), {
            operationId: `job-${number}`,
            background: true,
          }),
        ),
      ),
    )
    billing.start()
    other.start()
    const called = Promise.all(numbers(30).map((number) => record(billing, 200 + number)))
    await pass(1_800_000)
    await called
    expectOnce(receiver, 180)
    expect(await viewsOf(billing, { states: ['pending', 'sending', 'unknown'] })).toEqual([])
    await Promise.all([billing.close(), other.close()])
  },
)
