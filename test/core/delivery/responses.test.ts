/**
 * The outcome for each kind of response. An ambiguous response is never reported as a failure, and never causes a new
 * key.
 */
import { retryRejected } from 'billonce/admin'
import {
  delay,
  interceptionPage,
  loseResponse,
  redirect,
  savedFailure,
  slowConflict,
  status,
  wrongReceipt,
} from 'billonce/testing'
import type { Fault } from 'billonce/testing'
import { expect, test, vi } from 'vitest'
import {
  coffee,
  advanceTime,
  settled,
  setUp,
  listAllEntries,
  virtualTime,
  recordNotApplied,
} from '../../support/world.ts'
import { expectIdenticalRequests } from './fault-injection.ts'

virtualTime()

const order = { operationId: 'order-1' }

const mismatches: [number, object][] = [
  [400, { error: { code: 'idempotency_error', message: 'Once upon a time.' } }],
  [409, { error: { type: 'idempotency_key_reused', message: 'Something else altogether.' } }],
  [422, { type: 'https://example.com/problems/idempotency-key-mismatch', title: 'Oops', status: 422 }],
]

test.each(mismatches)(
  'stops delivery on a %i whose code says that the key was used with other parameters',
  async (code, body) => {
    const { billing, anotherClient, fakeApi } = setUp({
      fakeApi: { faults: [status(code, { attempt: 1, body: { ...body } })] },
    })

    const outcome = await settled(billing.charge(coffee, order))
    expect(outcome).toMatchObject({ status: 'unknown', delivery: 'ended', reason: 'key-conflict', attempts: 1 })
    expect(await settled(anotherClient().charge(coffee, order))).toMatchObject({
      reason: 'key-conflict',
      source: 'journal',
    })
    expect(await settled(anotherClient().resume())).toMatchObject({ total: 0, needEvidence: { unknown: 1 } })
    expect(fakeApi.ledger.requests).toHaveLength(1)

    const views = await listAllEntries(billing)
    expect(views).toMatchObject([{ state: 'unknown', attempts: [{ status: code, result: 'conflict' }] }])
  },
)

test('does not infer a key conflict from the error message alone', async () => {
  const body = { error: { code: 'bad_thing', message: 'idempotency key reused with a different request' } }
  const { billing } = setUp({ fakeApi: { faults: [status(400, { attempt: 1, body })] } })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({
    status: 'rejected',
    rejection: { kind: 'invalid' },
  })
})

test('waits for a write that is still in progress, and returns its result', async () => {
  const { billing, fakeApi } = setUp({
    client: { retry: { maxAttempts: 10, attemptTimeoutMs: 5000, deadlineMs: 120_000 } },
    fakeApi: { busyRetryAfterSeconds: 8, faults: [delay(45_000, { attempt: 1 })] },
  })

  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', source: 'receiver' })

  const fates = fakeApi.ledger.requests.map((request) => request.did)
  expect(fates).toEqual(['executed', 'busy', 'busy', 'busy', 'busy', 'busy', 'replayed'])
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test('reports unknown if the write is still in progress at the deadline, and gets the result later', async () => {
  const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { faults: [slowConflict({ ms: 300_000 })] } })
  const outcome = await settled(billing.charge(coffee, order))
  expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues', reason: 'busy', attempts: 5 })
  await advanceTime(400_000)
  expect(await settled(anotherClient().resume())).toMatchObject({ total: 1, succeeded: 1 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test('honors Retry-After on a 409', async () => {
  const { billing, fakeApi } = setUp({
    fakeApi: { faults: [slowConflict({ attempts: 2, retryAfterSeconds: 7 })] },
  })

  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 3 })

  const [one, two, three] = fakeApi.ledger.requests.map((request) => request.atMs)
  expect(two! - one!).toBeGreaterThanOrEqual(7000)
  expect(three! - two!).toBeGreaterThanOrEqual(7000)
  expect(three! - one!).toBeLessThan(16_000)
})

const conflicts: [string, Fault, object][] = [
  [
    'a code for in progress is tried again',
    status(409, { attempt: 1, body: { error: { code: 'idempotency_key_in_use', type: 'idempotency_error' } } }),
    { status: 'succeeded', attempts: 2 },
  ],
  [
    'a code for other parameters ends delivery',
    status(409, { body: { error: { code: 'idempotency_key_reused' } } }),
    { status: 'unknown', delivery: 'ended', reason: 'key-conflict', attempts: 1 },
  ],
  [
    'an empty body is tried again within bounds',
    status(409, { body: '' }),
    { status: 'unknown', delivery: 'continues', reason: 'busy', attempts: 5 },
  ],
  [
    'HTML is tried again within bounds',
    status(409, { body: '<h1>Conflict</h1>' }),
    { status: 'unknown', delivery: 'continues', reason: 'busy', attempts: 5 },
  ],
]

test.each(conflicts)('on a 409, %s', async (_what, fault, expected) => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [fault] } })
  expect(await settled(billing.charge(coffee, order))).toMatchObject(expected)
  expectIdenticalRequests(fakeApi)
})

test.each([false, true])(
  'does not retry a failure that the server has cached (took effect: %s)',
  async (afterEffect) => {
    const { billing, anotherClient, fakeApi } = setUp({
      fakeApi: { faults: [savedFailure(500, { attempt: 1, afterEffect })] },
    })

    const outcome = await settled(billing.charge(coffee, order))
    expect(outcome).toMatchObject({
      status: 'unknown',
      delivery: 'ended',
      reason: 'recorded-failure',
      markedReplay: true,
      attempts: 2,
    })

    const [view] = await listAllEntries(billing)
    expect(view?.attempts.at(-1)).toMatchObject({ status: 500, result: 'recorded-failure', markedReplay: true })
    expect(await settled(anotherClient().charge(coffee, order))).toMatchObject({
      reason: 'recorded-failure',
      source: 'journal',
    })
    expect(await settled(anotherClient().resume())).toMatchObject({ total: 0 })
    expect(fakeApi.ledger.requests).toHaveLength(2)

    const next = settled(billing.charge(coffee, { ...order, revision: 2 }))
    await expect(next).rejects.toMatchObject({ code: 'ERR_REVISION_REFUSED', reason: 'earlier-revision-open' })
    expectIdenticalRequests(fakeApi)
  },
)

test('retries a 500 without a replay marker a limited number of times, and keeps the entry open', async () => {
  const body = { error: { code: 'internal_error', message: 'Something went wrong here.' } }
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(500, { body, afterEffect: true })] } })

  const outcome = await settled(billing.charge(coffee, order))
  expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues', reason: 'no-clear-reply', attempts: 5 })

  fakeApi.faults.clear()
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test.each([500, 502, 503, 504, 520, 599])(
  'retries a %i sent after the write took effect, and returns the replayed success',
  async (code) => {
    const { billing, fakeApi, events } = setUp({
      fakeApi: { faults: [status(code, { attempt: 1, afterEffect: true })] },
    })

    expect(await settled(billing.charge(coffee, order))).toMatchObject({
      status: 'succeeded',
      attempts: 2,
      markedReplay: true,
    })
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(fakeApi)
    expect(events.flatMap((event) => (event.type === 'state' ? [event.to] : []))).toEqual(['sending', 'succeeded'])
  },
)

test.each([500, 502, 503, 504])('never reports a charge as failed if every attempt gets a %i', async (code) => {
  const { billing } = setUp({ fakeApi: { faults: [status(code)] } })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'unknown', delivery: 'continues' })
})

test('does not treat a login page, `{}`, an empty 200, a 204 or a 202 as a success', async () => {
  const { billing, fakeApi } = setUp({
    client: { retry: { maxAttempts: 10, deadlineMs: 600_000 } },
    fakeApi: {
      faults: [
        interceptionPage({ attempt: 1 }),
        status(200, { attempt: 2, body: {} }),
        status(200, { attempt: 3, body: '' }),
        status(204, { attempt: 4 }),
        status(202, { attempt: 5, body: { id: 'ch_x', status: 'processing' } }),
        status(200, { attempt: 6, body: { status: 'processing' } }),
        status(200, { attempt: 7, body: '{"id":"ch_9","amount":450}', contentType: 'text/html' }),
        status(200, { attempt: 8, body: '{"id":"ch_9","amount":4', contentType: 'application/json' }),
        status(200, { attempt: 9, body: '[{"id":"ch_9"}]', contentType: 'application/json' }),
      ],
    },
  })

  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 10 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test('keeps the entry open and stored while only HTML pages come back', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [interceptionPage()] } })
  const outcome = await settled(billing.charge(coffee, order))
  expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues', reason: 'no-clear-reply' })
  fakeApi.faults.clear()
  expect(await settled(billing.resume())).toMatchObject({ succeeded: 1 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test.each([301, 302, 303, 307, 308])('never follows a %i redirect', async (code) => {
  const { billing, fakeApi } = setUp({
    fakeApi: { faults: [redirect('https://elsewhere.test/v1/charges', { code, attempt: 1 })] },
  })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 2 })
  expect(fakeApi.ledger.requests.every((request) => request.method === 'POST')).toBe(true)
  expect(fakeApi.ledger.requests).toHaveLength(2)
})

test('names the redirect as the reason if the base URL redirects', async () => {
  const { billing } = setUp({ fakeApi: { faults: [redirect('https://elsewhere.test/?token=1', { code: 301 })] } })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({
    status: 'unknown',
    hint: expect.stringMatching(/redirect \(301\).*baseUrl/),
  })
})

test.each([
  ['amount', { amount: 1 }],
  ['currency', { currency: 'usd' }],
])('stops retrying if the receipt has another %s, and keeps the receipt', async (_what, fields) => {
  const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { faults: [wrongReceipt({ fields })] } })

  const outcome = await settled(billing.charge(coffee, order))
  expect(outcome).toMatchObject({
    status: 'unknown',
    delivery: 'ended',
    reason: 'receipt-differs',
    receipt: { id: 'ch_000001' },
  })
  expect(await settled(anotherClient().charge(coffee, order))).toMatchObject({
    reason: 'receipt-differs',
    source: 'journal',
  })
  expect(fakeApi.ledger.requests).toHaveLength(1)
})

test('defers a 429 and sends it again once its delay has passed', async () => {
  const { billing, anotherClient, fakeApi } = setUp({
    fakeApi: { faults: [status(429, { attempt: 1, headers: { 'Retry-After': '2' } })] },
  })

  const outcome = await settled(billing.charge(coffee, order))
  expect(outcome).toMatchObject({ status: 'deferred', reason: 'rate-limited', attempts: 1, source: 'receiver' })

  const waitMs = 'retryAfterMs' in outcome ? outcome.retryAfterMs : 0
  expect(waitMs).toBeGreaterThanOrEqual(2000)
  expect(waitMs).toBeLessThanOrEqual(2500)

  const [view] = await listAllEntries(billing)
  expect(view).toMatchObject({ state: 'pending', nextAttemptAtMs: Date.now() + (waitMs ?? 0) })
  expect(await settled(anotherClient().resume())).toMatchObject({ total: 1, succeeded: 1 })

  const [one, two] = fakeApi.ledger.requests.map((request) => request.atMs)
  expect(two! - one!).toBeGreaterThanOrEqual(2000)
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test('a repeated call waits for the Retry-After of an earlier 429', async () => {
  const { billing, fakeApi } = setUp({
    fakeApi: { faults: [status(429, { attempt: 1, headers: { 'Retry-After': '2' } })] },
  })
  await settled(billing.charge(coffee, order))
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 2 })
  const [one, two] = fakeApi.ledger.requests.map((request) => request.atMs)
  expect(two! - one!).toBeGreaterThanOrEqual(2000)
})

test('endless 429s never cause a failure or a new key', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(429, { headers: { 'Retry-After': '1' } })] } })

  for (let call = 1; call <= 4; call += 1) {
    expect(await settled(billing.charge(coffee, order))).toMatchObject({
      status: 'deferred',
      reason: 'rate-limited',
      attempts: call,
    })
  }
  expectIdenticalRequests(fakeApi)
  expect(fakeApi.ledger.effects).toHaveLength(0)
})

test('retries a 429 within the call if configured to', async () => {
  const { billing, fakeApi } = setUp({
    client: { retry: { alsoStatuses: [429] } },
    fakeApi: { faults: [status(429, { attempt: [1, 2], headers: { 'Retry-After': '2' } })] },
  })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 3 })
  const [one, , three] = fakeApi.ledger.requests.map((request) => request.atMs)
  expect(three! - one!).toBeGreaterThanOrEqual(4000)
})

test('retries a 408 as a lost response', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(408, { attempt: 1, afterEffect: true })] } })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 2 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('defers a 425 as not accepted', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(425, { attempt: 1 })] } })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'deferred', reason: 'too-early' })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 2 })
  expectIdenticalRequests(fakeApi)
})

test('reports a 429 after an ambiguous attempt as unknown, not deferred', async () => {
  const { billing, fakeApi } = setUp({
    fakeApi: { faults: [loseResponse({ attempt: 1 }), status(429, { attempt: 2 })] },
  })

  expect(await settled(billing.charge(coffee, order))).toMatchObject({
    status: 'unknown',
    delivery: 'continues',
    reason: 'rate-limited',
    attempts: 2,
  })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('in a browser, which may send a request twice, a 429 or 401 does not prove that nothing was charged', async () => {
  vi.stubGlobal('location', { origin: 'https://shop.test' })

  try {
    for (const [code, reason] of [
      [429, 'rate-limited'],
      [401, 'unauthorized'],
    ] as const) {
      const { billing, fakeApi } = setUp()
      fakeApi.faults.add(status(code, { times: 1 }))
      expect(await settled(billing.charge(coffee, order))).toMatchObject({
        status: 'unknown',
        delivery: 'continues',
        reason,
        attempts: 1,
      })
      await expect(settled(billing.cancel({ kind: 'charge', ...order }))).rejects.toMatchObject({
        code: 'ERR_NOT_CANCELABLE',
      })
      expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
      expect(fakeApi.ledger.effects).toHaveLength(1)
    }
  } finally {
    vi.unstubAllGlobals()
  }
})

test.each([
  ['Node.js/24', 'deferred'],
  ['Bun/1.4.5', 'deferred'],
  ['Cloudflare-Workers', 'deferred'],
  ['Deno/2.9.6', 'unknown'],
  ['', 'unknown'],
  [undefined, 'unknown'],
])(
  'assumes one request per fetch only on runtimes that never resend by themselves: %s',
  async (userAgent, expected) => {
    vi.stubGlobal('navigator', { userAgent })
    try {
      const { billing } = setUp({ fakeApi: { faults: [status(429)] } })
      expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: expected, reason: 'rate-limited' })
    } finally {
      vi.unstubAllGlobals()
    }
  },
)

test('in a browser, blocks the next revision until a rejection that the server did not cache is confirmed', async () => {
  vi.stubGlobal('location', { origin: 'https://shop.test' })

  try {
    const { billing, fakeApi } = setUp({ client: { operationIds: 'local' } })
    fakeApi.faults.add(status(400, { times: 1, body: { error: { code: 'odd' } } }))
    expect(await settled(billing.charge(coffee, order))).toMatchObject({
      status: 'rejected',
      rejection: { behindKey: false },
    })
    const refused = { code: 'ERR_REVISION_REFUSED', reason: 'unrecorded-refusal' }
    await expect(settled(billing.charge(coffee, { ...order, revision: 2 }))).rejects.toMatchObject(refused)
    await expect(settled(retryRejected(billing, { kind: 'charge', ...order }))).rejects.toMatchObject(refused)
    expect(fakeApi.ledger.requests).toHaveLength(1)
    await recordNotApplied(billing, { kind: 'charge', ...order })
    const again = billing.charge(coffee, { ...order, revision: 2 })
    expect(await settled(again)).toMatchObject({ status: 'succeeded' })
  } finally {
    vi.unstubAllGlobals()
  }
})

test('hints at the CORS allow-list if every attempt of an online page fails at once', async () => {
  vi.stubGlobal('location', { origin: 'https://shop.test' })

  try {
    let fetches = 0
    const keys: (string | null)[] = []
    const { billing } = setUp({
      client: {
        fetch: (async (input: string, init: RequestInit) => {
          fetches += 1
          keys.push(new Request(input, init).headers.get('idempotency-key'))
          await new Promise((resolve) => setTimeout(resolve, 3))
          throw new TypeError('Failed to fetch')
        }) as typeof fetch,
      },
    })
    const outcome = await settled(billing.charge(coffee, order))
    expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues', attempts: 5 })
    expect('hint' in outcome ? outcome.hint : '').toMatch(/Access-Control-Allow-Headers/)
    expect('hint' in outcome ? outcome.hint : '').toMatch(/idempotency-key/i)
    expect(fetches).toBe(5)
    expect(keys).toEqual(Array.from({ length: 5 }, () => outcome.key))
    expect(await settled(billing.find({ kind: 'charge', ...order }))).toMatchObject({
      status: 'unknown',
      delivery: 'continues',
    })
  } finally {
    vi.unstubAllGlobals()
  }
})

test('gives no CORS hint for a same-origin server or outside a page', async () => {
  const failing = (async () => {
    throw new TypeError('Failed to fetch')
  }) as unknown as typeof fetch
  const outside = setUp({ client: { fetch: failing } })

  expect(await settled(outside.billing.charge(coffee, order))).not.toHaveProperty('hint')

  vi.stubGlobal('location', { origin: 'https://billing.test' })
  try {
    const same = setUp({ client: { fetch: failing } })
    expect(await settled(same.billing.charge(coffee, order))).not.toHaveProperty('hint')
  } finally {
    vi.unstubAllGlobals()
  }
})

test('stays unknown if an uncached rejection follows an attempt that may have charged', async () => {
  const body = { error: { code: 'parameter_invalid', message: 'no' } }
  const { billing, fakeApi } = setUp({
    fakeApi: { faults: [loseResponse({ attempt: 1 }), status(400, { attempt: [2, 3], body })] },
  })

  const outcome = await settled(billing.charge(coffee, order))
  expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues', reason: 'refused-unproven', attempts: 2 })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'unknown', reason: 'refused-unproven' })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('treats a decline cached under the idempotency key as final, even after a lost response', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })

  const outcome = await settled(billing.charge({ ...coffee, paymentMethod: 'pm_declined' }, order))
  expect(outcome).toMatchObject({
    status: 'rejected',
    attempts: 2,
    rejection: { kind: 'declined', code: 'card_declined', status: 402, behindKey: true },
  })
  expect(fakeApi.ledger.effects).toHaveLength(0)
})

test.each([404, 405, 415, 421, 426])('defers a %i without an API error body as a wrong URL', async (code) => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(code, { attempt: 1 })] } })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'deferred', reason: 'misrouted' })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test.each([400, 402, 410, 422])(
  "reports a %i with a gateway's HTML page as unknown, and retries it on resume()",
  async (code) => {
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(code, { attempt: 1 })] } })
    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'unknown', attempts: 1 })
    expect(await settled(billing.resume())).toMatchObject({ succeeded: 1 })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  },
)

test('keeps the entry open if a definition or dialect throws on a response', async () => {
  const { anotherClient, fakeApi } = setUp()

  const throwing = anotherClient({
    dialect: {
      ...(await import('billonce')).standard(),
      classify: () => {
        throw new Error('bug')
      },
    },
  })
  expect(await settled(throwing.charge(coffee, order))).toMatchObject({ status: 'unknown', delivery: 'continues' })

  await throwing.close()
  expect(await settled(anotherClient().charge(coffee, order))).toMatchObject({ status: 'succeeded' })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})
