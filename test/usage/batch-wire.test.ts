/** What `fetchInBatches` puts on the wire and makes of what comes back, seen from both of its sides. */
import { getEventListeners } from 'node:events'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { InvalidInputError } from 'billonce'
import { fetchInBatches, standardBatches } from 'billonce/batch'
import type { BatchOptions, BatchRules } from 'billonce/batch'
import { describe, expect, test, vi } from 'vitest'
import { pass, quiet, virtualTime } from '../support/world.ts'

virtualTime()

const URL_OF_ONE = 'https://billing.test/api/v1/usage'
const URL_OF_MANY = 'https://billing.test/api/v1/usage/batch'

interface Seen {
  readonly url: string
  readonly init: RequestInit & { readonly headers: Record<string, string> }
  /** Keys of the items, or the key of the request alone. */
  readonly keys: readonly string[]
}

type Answer = (seen: Seen) => Response | Promise<Response>

function keysIn(init: Seen['init']): string[] {
  const { items } = JSON.parse(init.body as string) as { items?: { key: string }[] }
  return items?.map(({ key }) => key) ?? [String(init.headers['idempotency-key'])]
}

const json = (value: unknown, status = 200, headers: Record<string, string> = {}): Response =>
  new Response(JSON.stringify(value), { status, headers: { 'content-type': 'application/json', ...headers } })

const isBatch = ({ url }: Seen): boolean => url.endsWith('/batch')

/** Every item is taken, under the id `us_<key>`. */
const takeAll: Answer = (seen) =>
  isBatch(seen)
    ? json({ items: seen.keys.map((key) => ({ key, status: 200, body: { id: `us_${key}` } })) })
    : json({ id: `us_${seen.keys[0]}` })

/** The batch as such is answered so, and whoever comes alone is taken. */
const batches =
  (answer: Answer): Answer =>
  (seen) =>
    isBatch(seen) ? answer(seen) : takeAll(seen)

function setUp(answer: Answer = takeAll, options: BatchOptions = {}, rules: BatchRules = standardBatches()) {
  const wire: Seen[] = []
  const inBatches = fetchInBatches(rules, {
    ...options,
    fetch: async (input, given) => {
      const init = given as Seen['init']
      const seen = { url: input as string, init, keys: keysIn(init) }
      wire.push(seen)
      return await answer(seen)
    },
  })
  /** As the engine calls it. */
  const send = (key: string, more: RequestInit & { url?: string; of?: Record<string, string> } = {}) => {
    const { url = URL_OF_ONE, of = {}, ...init } = more
    return inBatches(url, {
      method: 'POST',
      body: JSON.stringify({ meter: 'exports', quantity: 1, metadata: { of: key } }),
      headers: {
        accept: 'application/json',
        authorization: 'Bearer sk_1',
        'content-type': 'application/json',
        'idempotency-key': key,
        ...of,
      },
      redirect: 'manual',
      cache: 'no-store',
      keepalive: false,
      ...init,
    })
  }
  /** What each is told: the status and the body, or that its reply is lost. */
  const told = async (...replies: Promise<Response>[]): Promise<string[]> => {
    const words = replies.map(async (reply) => {
      try {
        const response = await reply
        return `${response.status} ${await response.text()}`
      } catch {
        return 'lost'
      }
    })
    await pass(1000)
    return await Promise.all(words)
  }
  return { wire, inBatches, send, told }
}

describe('what shares a request', () => {
  test('requests that leave within the wait travel together, and each gets its own reply', async () => {
    const { wire, send, told } = setUp()
    const first = send('a')
    await pass(1)
    const second = send('b')
    expect(await told(first, second)).toEqual(['200 {"id":"us_a"}', '200 {"id":"us_b"}'])
    expect(wire).toMatchObject([{ url: URL_OF_MANY, keys: ['a', 'b'] }])
    const { headers, ...init } = wire[0]?.init ?? { headers: {} }
    expect(headers).toEqual({
      accept: 'application/json',
      authorization: 'Bearer sk_1',
      'content-type': 'application/json',
    })
    expect(init).toMatchObject({ method: 'POST', redirect: 'manual', cache: 'no-store', keepalive: false })
  })

  test('whoever comes later is in another batch, and one that finds no other goes as the request that it is', async () => {
    const { wire, send, told } = setUp()
    const first = send('a')
    await pass(3)
    expect(await told(first, send('b'))).toEqual(['200 {"id":"us_a"}', '200 {"id":"us_b"}'])
    expect(wire).toMatchObject([
      { url: URL_OF_ONE, keys: ['a'], init: { headers: { 'idempotency-key': 'a' } } },
      { url: URL_OF_ONE, keys: ['b'] },
    ])
  })

  test('the stored bytes are in the batch as they are', async () => {
    const { wire, send, told } = setUp()
    const odd = '{ "quantity":1.0, "quantity":12345678901234567890,\t"text":"\\u00e9\\/é\u2028" }'
    await told(send('a', { body: odd }), send('b"\\', { body: '[1 ]' }))
    expect(wire[0]?.init.body).toBe(`{"items":[{"key":"a","body":${odd}},{"key":"b\\"\\\\","body":[1 ]}]}`)
  })

  test.each<[what: string, more: Parameters<ReturnType<typeof setUp>['send']>[1]]>([
    ['another login', { of: { authorization: 'Bearer sk_2' } }],
    ['another trace header', { of: { traceparent: '00-1-2-01' } }],
    ['another version of the API', { of: { 'api-version': '2' } }],
    ['another address', { url: 'https://billing.test/other/v1/usage' }],
    ['another method', { method: 'PUT' }],
    ['another content type', { of: { 'content-type': 'application/json; charset=utf-8' } }],
    ['another cache mode', { cache: 'reload' }],
  ])('nobody shares a request with %s', async (_what, more) => {
    const { wire, send, told } = setUp()
    await told(send('a'), send('b', more), send('c'), send('d', more))
    expect(wire.map(({ keys }) => keys)).toEqual([
      ['a', 'c'],
      ['b', 'd'],
    ])
    expect(wire[1]?.init.headers).toMatchObject({ ...more?.of, 'content-type': 'application/json' })
  })

  test.each<[what: string, more: Parameters<ReturnType<typeof setUp>['send']>[1]]>([
    ['a write of another path', { url: 'https://billing.test/api/v1/charges' }],
    ['a path that only ends alike', { url: 'https://billing.test/api/xv1/usage' }],
    ['a request that may outlive the page', { keepalive: true }],
    ['a body that is no JSON', { body: '{"a":1}},{"key":"x","body":{}' }],
    ['a form', { body: '1', of: { 'content-type': 'application/x-www-form-urlencoded' } }],
    ['a request without a body', { body: null }],
    ['a request without a key', { of: { 'idempotency-key': '' } }],
    ['a body too long for a batch', { body: JSON.stringify('x'.repeat(600_000)) }],
    ['headers in another form', { headers: new Headers({ 'idempotency-key': 'b' }) }],
    ['headers in another case', { headers: { 'Idempotency-Key': 'b', 'content-type': 'application/json' } }],
    ['what only some runtimes know', { dispatcher: {} } as RequestInit],
  ])('%s goes alone and at once, as it is', async (_what, more) => {
    const wire: Parameters<typeof fetch>[] = []
    const inBatches = fetchInBatches(standardBatches(), {
      fetch: async (...args) => {
        wire.push(args)
        return json({})
      },
    })
    const { url = URL_OF_ONE, of = {}, ...init } = more ?? {}
    const own = {
      method: 'POST',
      body: '{}',
      headers: { 'content-type': 'application/json', 'idempotency-key': 'b', ...of },
      ...init,
    }
    const type = 'application/json'
    void inBatches(URL_OF_ONE, {
      method: 'POST',
      body: '{}',
      headers: { 'content-type': type, 'idempotency-key': 'a' },
    })
    void inBatches(url, own)
    await quiet()
    expect(wire).toHaveLength(1)
    expect(wire[0]?.[0]).toBe(url)
    expect(wire[0]?.[1]).toBe(own)
    await pass(10)
  })

  test('a request that is no text and options goes as it is', async () => {
    const { inBatches } = setUp(() => json({ id: 'us_1' }))
    const wire: unknown[] = []
    const passing = fetchInBatches(standardBatches(), { fetch: async (input) => (wire.push(input), json({})) })
    const request = new Request(URL_OF_ONE, { method: 'POST', body: '{}', headers: { 'idempotency-key': 'a' } })
    await passing(request)
    expect(wire).toEqual([request])
    expect(typeof inBatches).toBe('function')
  })

  test('a key that waits or is on the wire in a batch is in no other', async () => {
    const answers: (() => void)[] = []
    const { wire, send, told } = setUp(
      batches(async (seen) => {
        await new Promise<void>((resolve) => answers.push(resolve))
        return await takeAll(seen)
      }),
    )
    const first = [send('a'), send('b'), send('a')]
    await pass(10)
    const second = [send('a'), send('c'), send('d'), send('b')]
    await pass(10)
    expect(wire.map(({ keys }) => keys)).toEqual([['a'], ['a', 'b'], ['a'], ['b'], ['c', 'd']])
    answers[0]?.()
    expect(await told(...first)).toEqual(['200 {"id":"us_a"}', '200 {"id":"us_b"}', '200 {"id":"us_a"}'])
    // It is over, so the next time they may.
    const third = [send('a'), send('b')]
    await pass(10)
    expect(wire.at(-1)?.keys).toEqual(['a', 'b'])
    for (const answer of answers) answer()
    await told(...second, ...third)
  })

  test('a batch leaves when it is full, and none is longer than it may be', async () => {
    const { wire, send, told } = setUp(takeAll, { maxItems: 3 })
    const replies = ['a', 'b', 'c', 'd', 'e'].map((key) => send(key))
    await quiet()
    expect(wire.map(({ keys }) => keys)).toEqual([['a', 'b', 'c']])
    await told(...replies)
    expect(wire.map(({ keys }) => keys)).toEqual([
      ['a', 'b', 'c'],
      ['d', 'e'],
    ])

    const short = setUp(takeAll, { maxBytes: 1000 })
    // Two bytes a character.
    const body = JSON.stringify('é'.repeat(200))
    await short.told(...['a', 'b', 'c', 'd', 'e'].map((key) => short.send(key, { body })))
    expect(short.wire.map(({ keys }) => keys)).toEqual([['a', 'b'], ['c', 'd'], ['e']])
    for (const { init } of short.wire) expect(Buffer.byteLength(init.body as string)).toBeLessThanOrEqual(1000)
  })
})

describe('who goes away', () => {
  test('one that is aborted before the batch leaves is not in it; the last one takes nothing with it', async () => {
    const { wire, send, told } = setUp()
    const gone = new AbortController()
    const first = send('a', { signal: gone.signal })
    const second = send('b')
    gone.abort('enough')
    await expect(first).rejects.toBe('enough')
    expect(await told(second)).toEqual(['200 {"id":"us_b"}'])
    expect(wire).toMatchObject([{ url: URL_OF_ONE, keys: ['b'] }])

    const all = new AbortController()
    const both = [send('c', { signal: all.signal }), send('d', { signal: all.signal })]
    all.abort()
    expect(await told(...both)).toEqual(['lost', 'lost'])
    expect(wire).toHaveLength(1)
  })

  test('one that is aborted on the wire leaves the others their reply; asked again meanwhile, it goes alone', async () => {
    let answer = (): void => {}
    const { wire, send, told } = setUp(
      batches(async (seen) => {
        await new Promise<void>((resolve) => (answer = resolve))
        return await takeAll(seen)
      }),
    )
    const gone = new AbortController()
    const first = send('a', { signal: gone.signal })
    const second = send('b')
    await pass(10)
    gone.abort('timeout')
    await expect(first).rejects.toBe('timeout')
    expect(wire[0]?.init.signal?.aborted).toBe(false)
    // Nobody shares its request, also where somebody would.
    expect(await told(send('a'), send('c'))).toEqual(['200 {"id":"us_a"}', '200 {"id":"us_c"}'])
    answer()
    expect(await told(second)).toEqual(['200 {"id":"us_b"}'])
    expect(wire.map(({ keys }) => keys)).toEqual([['a', 'b'], ['a'], ['c']])
  })

  test('when all have gone the batch is aborted, and their keys may travel again', async () => {
    let isStuck = true
    const { wire, send, told } = setUp((seen) => (isStuck ? new Promise<Response>(() => {}) : takeAll(seen)))
    const [one, other] = [new AbortController(), new AbortController()]
    const replies = told(send('a', { signal: one.signal }), send('b', { signal: other.signal }))
    await pass(10)
    one.abort()
    expect(wire[0]?.init.signal?.aborted).toBe(false)
    other.abort()
    expect(wire[0]?.init.signal?.aborted).toBe(true)
    expect(await replies).toEqual(['lost', 'lost'])
    isStuck = false
    await told(send('a'), send('b'))
    expect(wire.map(({ keys }) => keys)).toEqual([
      ['a', 'b'],
      ['a', 'b'],
    ])
  })

  test('a signal that has fired already sends what its caller sends', async () => {
    const { wire, send } = setUp()
    const signal = AbortSignal.abort()
    await Promise.all([send('a', { signal }), send('b', { signal })])
    expect(wire).toMatchObject([{ init: { signal } }, { init: { signal } }])
  })

  test('after a thousand batches no listener, timer or item is left', async () => {
    setFlagsFromString('--expose-gc')
    const collect = runInNewContext('gc') as () => void
    const kinds: Answer[] = [
      takeAll,
      () => Promise.reject(new TypeError('fetch failed')),
      batches(() => json({ error: { code: 'x' } }, 400)),
      () => json({}, 503),
      () => json({ items: [] }),
    ]
    let batch = 0
    const { send } = setUp((seen) => (kinds[batch % kinds.length] ?? takeAll)(seen))
    const stop = new AbortController()
    const items: WeakRef<object>[] = []
    for (batch = 0; batch < 1000; batch += 1) {
      const own = new AbortController()
      const replies = [1, 2, 3].map((number) => {
        const { signal } = number === 1 ? own : stop
        const metadata = { signal, of: {} }
        items.push(new WeakRef(metadata.of))
        return send(`${batch}-${number}`, metadata).catch(() => {})
      })
      if (batch % 7 === 0) own.abort()
      await vi.advanceTimersByTimeAsync(5)
      await Promise.all(replies)
    }
    expect(getEventListeners(stop.signal, 'abort')).toEqual([])
    expect(vi.getTimerCount()).toBe(0)
    await quiet()
    collect()
    expect(items.filter((item) => item.deref() !== undefined).length).toBeLessThan(10)
  }, 60_000)
})

describe('what the items are told', () => {
  test.each<[what: string, answer: Answer]>([
    ['the connection fails', () => Promise.reject(new TypeError('fetch failed'))],
    [
      'the body is cut',
      () => new Response(new ReadableStream({ start: (stream) => stream.error(new TypeError('terminated')) })),
    ],
    [
      'the body is no UTF-8',
      () => {
        const items = ['a', 'b'].map((key) => ({ key, status: 200, body: { id: 'us_?' } }))
        const bytes = new TextEncoder().encode(JSON.stringify({ items })).map((byte) => (byte === 0x3f ? 0xff : byte))
        return new Response(bytes, { headers: { 'content-type': 'application/json' } })
      },
    ],
    [
      'a page of somebody else comes',
      () => new Response('<h1>Sign in</h1>', { headers: { 'content-type': 'text/html' } }),
    ],
    ['the reply has another shape', () => json({ ok: true })],
    ['the reply is a promise of later', () => json({ items: [{ key: 'a', status: 200, body: { id: '1' } }] }, 202)],
    ['nothing is named', () => json({ items: [] })],
    ['others are named', () => json({ items: [{ key: 'x', status: 200, body: { id: 'us_1' } }] })],
    ['the statuses are none', () => json({ items: ['a', 'b'].map((key) => ({ key, status: 99, body: {} })) })],
    [
      'the headers are none',
      () => json({ items: ['a', 'b'].map((key) => ({ key, status: 200, headers: { 'a b': 'c' } })) }),
    ],
  ])('where %s, all replies are lost', async (_what, answer) => {
    const { wire, send, told } = setUp(answer)
    expect(await told(send('a'), send('b'))).toEqual(['lost', 'lost'])
    expect(wire).toHaveLength(1)
  })

  test('only the answer that is proven is told: one not named, or named twice, is lost', async () => {
    const item = (key: string, status = 200) => ({ key, status, body: { id: `us_${key}` } })
    const { send, told } = setUp(() =>
      json({ items: [item('d'), item('b'), item('x'), null, 7, item('b'), item('a', 402)] }),
    )
    expect(await told(send('a'), send('b'), send('c'), send('d'))).toEqual([
      '402 {"id":"us_a"}',
      'lost',
      'lost',
      '200 {"id":"us_d"}',
    ])
  })

  test('a reply without a key is nobody’s, although there are as many as items and in their order', async () => {
    const replies = ['a', 'b', 'c'].map((key) => ({ status: 200, body: { id: `us_${key}` } }))
    const all = setUp(() => json({ items: replies }))
    expect(await all.told(all.send('a'), all.send('b'), all.send('c'))).toEqual(['lost', 'lost', 'lost'])
    const one = setUp(() => json({ items: [replies[0], { key: 'a', ...replies[0] }, replies[2]] }))
    expect(await one.told(one.send('a'), one.send('b'), one.send('c'))).toEqual(['200 {"id":"us_a"}', 'lost', 'lost'])
  })

  test('an item has its own headers, and those of the batch that hold for each', async () => {
    const headers = { 'Idempotent-Replayed': 'true', 'Retry-After': '7', 'Content-Type': 'application/problem+json' }
    const answer: Answer = () =>
      json(
        {
          items: [
            { key: 'a', status: 429, headers, body: {} },
            { key: 'b', status: 204 },
          ],
        },
        200,
        {
          date: 'Mon, 30 Nov 2026 00:00:00 GMT',
          'x-request-id': 'req_1',
          'retry-after': '99',
          'content-length': '1',
          'idempotent-replayed': 'true',
        },
      )
    const { send, told } = setUp(answer)
    const replies = [send('a'), send('b')]
    await told()
    const [first, second] = await Promise.all(replies)
    const ofBatch = { date: 'Mon, 30 Nov 2026 00:00:00 GMT', 'x-request-id': 'req_1' }
    expect(Object.fromEntries(first?.headers ?? [])).toEqual({
      ...ofBatch,
      'content-type': 'application/problem+json',
      'idempotent-replayed': 'true',
      'retry-after': '7',
    })
    expect(Object.fromEntries(second?.headers ?? [])).toEqual({ ...ofBatch, 'content-type': 'application/json' })
    expect(second).toMatchObject({ status: 204, body: null })
  })

  test('large numbers of a reply are read as they are in a reply of its own', async () => {
    const body =
      '{"items":[{"key":"a","status":200,"body":{"id":"us_1","used":12345678901234567890}},{"key":"b","status":200}]}'
    const { send, told } = setUp(() => new Response(body, { headers: { 'content-type': 'application/json' } }))
    expect(await told(send('a'), send('b'))).toEqual(['200 {"id":"us_1","used":"12345678901234567890"}', '200 '])
  })

  test.each([500, 503, 408, 401, 403, 407, 425, 429])('%i for the batch is told to each', async (status) => {
    const page = '<h1>gateway</h1>'
    const headers = {
      'retry-after': '7',
      'content-type': 'text/html',
      'content-encoding': 'gzip',
      'content-length': '1',
      // Of the batch, which has no key: not of what is stored for an item.
      'idempotent-replayed': 'true',
      'stripe-should-retry': 'false',
    }
    const { wire, send, told } = setUp(() => new Response(page, { status, headers }))
    const replies = [send('a'), send('b')]
    await told()
    for (const response of await Promise.all(replies)) {
      expect(response.status).toBe(status)
      expect(Object.fromEntries(response.headers)).toEqual({ 'retry-after': '7', 'content-type': 'text/html' })
      expect(await response.text()).toBe(page)
    }
    expect(wire).toHaveLength(1)
  })

  const hidden = (): Response => Object.defineProperty(Response.error(), 'type', { value: 'opaqueredirect' })
  test.each<[what: string, redirect: () => Response]>([
    ['in full', () => new Response(null, { status: 308, headers: { location: `${URL_OF_MANY}/` } })],
    ['with an error', () => json({ error: { code: 'moved' } }, 302)],
    ['of which a browser shows nothing', hidden],
  ])(
    'a redirect (%s) of the batch is none of its items: each goes alone, and is told if it is redirected too',
    async (_what, answer) => {
      const { wire, send, told } = setUp((seen) => {
        if (isBatch(seen) || seen.keys[0] === 'b') return answer()
        return seen.keys[0] === 'a' ? takeAll(seen) : json({ error: { code: 'bad' } }, 400)
      })
      const first = send('a')
      const moved = send('b')
      expect(await told(first, send('c'))).toEqual(['200 {"id":"us_a"}', 'lost'])
      const { type, status } = answer()
      expect(await moved).toMatchObject({ type, status })
      expect(wire.map(({ keys }) => keys)).toEqual([['a', 'b', 'c'], ['a'], ['b'], ['c']])
    },
  )

  test.each([400, 402, 404, 410, 413, 422])(
    '%i for the batch is no answer to its items: each goes alone, once',
    async (status) => {
      const { wire, send, told } = setUp((seen) =>
        isBatch(seen) || seen.keys[0] === 'b' ? json({ error: { code: 'bad' } }, status) : takeAll(seen),
      )
      expect(await told(send('a'), send('b'), send('c'))).toEqual([
        '200 {"id":"us_a"}',
        `${status} {"error":{"code":"bad"}}`,
        '200 {"id":"us_c"}',
      ])
      expect(wire.map(({ keys }) => keys)).toEqual([['a', 'b', 'c'], ['a'], ['b'], ['c']])
      expect(wire[1]?.init.headers).toHaveProperty('idempotency-key', 'a')
    },
  )

  test('they go only when the reply to the batch is complete', async () => {
    let end = (): void => {}
    const body = new ReadableStream<Uint8Array>({
      start(stream) {
        stream.enqueue(new TextEncoder().encode('{"error":{"code":"bad"}'))
        end = () => stream.error(new TypeError('terminated'))
      },
    })
    const { wire, send, told } = setUp(batches(() => new Response(body, { status: 400 })))
    const replies = [send('a'), send('b')]
    await pass(100)
    expect(wire).toHaveLength(1)
    end()
    expect(await told(...replies)).toEqual(['lost', 'lost'])
    expect(wire).toHaveLength(1)
  })

  test('one that goes away while its batch is refused does not go alone', async () => {
    const gone = new AbortController()
    const { wire, send, told } = setUp(
      batches(async () => {
        gone.abort()
        return json({ error: { code: 'bad' } }, 400)
      }),
    )
    expect(await told(send('a', { signal: gone.signal }), send('b'))).toEqual(['lost', '200 {"id":"us_b"}'])
    expect(wire.map(({ keys }) => keys)).toEqual([['a', 'b'], ['b']])
  })

  test.each<[what: string, refusal: () => Response]>([
    ['of a gateway', () => new Response('<h1>Bad Request</h1>', { status: 400 })],
    ['with a 409', () => json({ error: { code: 'bad' } }, 409)],
    ['for a key at work', () => json({ error: { code: 'idempotency_key_in_use' } }, 400)],
    ['for a key that was used', () => json({ error: { code: 'idempotency_key_reused' } }, 422)],
  ])(
    'after a refusal %s, which proves nothing, everything but a refusal is told to an item',
    async (_what, refusal) => {
      const { send, told } = setUp((seen) => {
        if (isBatch(seen)) return refusal()
        if (seen.keys[0] === 'a') return takeAll(seen)
        return json({ error: { code: 'bad' } }, seen.keys[0] === 'b' ? 400 : 503, { 'retry-after': '7' })
      })
      const replies = [send('a'), send('b'), send('c')]
      expect(await told(...replies)).toEqual(['200 {"id":"us_a"}', 'lost', '503 {"error":{"code":"bad"}}'])
      expect((await replies[2])?.headers.get('retry-after')).toBe('7')
    },
  )

  test('where there are no batches at the address, each is told what it is told alone', async () => {
    const { send, told } = setUp((seen) =>
      isBatch(seen)
        ? new Response('<h1>Not Found</h1>', { status: 404, headers: { 'content-type': 'text/html' } })
        : json({ error: { code: 'bad' } }, 400),
    )
    const refused = '400 {"error":{"code":"bad"}}'
    expect(await told(send('a'), send('b'))).toEqual([refused, refused])
  })

  test('where a receiver takes a batch in parts, a 429 for the batch tells an item nothing', async () => {
    const inParts = { ...standardBatches(), refusesWhole: () => false }
    const { wire, send, told } = setUp(() => json({}, 429), {}, inParts)
    expect(await told(send('a'), send('b'))).toEqual(['lost', 'lost'])
    expect(wire).toHaveLength(1)
  })

  test('a reply without an end is given up, and is lost for each', async () => {
    let isClosed = false
    const blanks = new ReadableStream({
      pull: (controller) => controller.enqueue(new Uint8Array(2 ** 20)),
      cancel: () => void (isClosed = true),
    })
    const { send } = setUp(batches(() => new Response(blanks)))
    const all = Promise.allSettled([send('a'), send('b')])
    await pass(2)
    expect((await all).map((one) => one.status)).toEqual(['rejected', 'rejected'])
    expect(isClosed).toBe(true)
  })

  test('rules that throw cost a reply and no more', async () => {
    const thrown = (): never => {
      throw new Error('a bug')
    }
    const reading = setUp(takeAll, {}, { ...standardBatches(), read: thrown })
    expect(await reading.told(reading.send('a'), reading.send('b'))).toEqual(['lost', 'lost'])
    const writing = setUp(takeAll, {}, { ...standardBatches(), textOf: thrown })
    await writing.told(writing.send('a'), writing.send('b'))
    expect(writing.wire.map(({ keys }) => keys)).toEqual([['a'], ['b']])
    const refusing = setUp(
      batches(() => json({ error: { code: 'bad' } }, 400)),
      {},
      { ...standardBatches(), refusesWhole: thrown },
    )
    expect(await refusing.told(refusing.send('a'), refusing.send('b'))).toEqual([
      '200 {"id":"us_a"}',
      '200 {"id":"us_b"}',
    ])
  })
})

describe('what waited too long', () => {
  test.each<[clock: string, jump: () => void]>([
    ['the wall clock', () => vi.setSystemTime(Date.now() + 10_001)],
    ['a wall clock that was set back', () => vi.setSystemTime(Date.now() - 20_000)],
    ['the monotonic clock', () => vi.spyOn(performance, 'now').mockReturnValue(performance.now() + 10_001)],
  ])('by %s does not leave', async (_clock, jump) => {
    const { wire, send, told } = setUp()
    const late = [send('a'), send('b')]
    jump()
    // It came after the jump, and into the same batch.
    const inTime = send('c')
    expect(await told(...late, inTime)).toEqual(['lost', 'lost', '200 {"id":"us_c"}'])
    expect(wire).toMatchObject([{ url: URL_OF_ONE, keys: ['c'] }])
    vi.restoreAllMocks()
  })

  test('does not go alone either, after its batch was refused', async () => {
    const { wire, send, told } = setUp(
      batches(async () => {
        vi.setSystemTime(Date.now() + 3_600_000)
        return json({ error: { code: 'bad' } }, 400)
      }),
    )
    expect(await told(send('a'), send('b'))).toEqual(['lost', 'lost'])
    expect(wire).toHaveLength(1)
  })
})

describe('what is not usable is refused by name', () => {
  const rules = standardBatches()
  test.each<[field: string, make: () => unknown]>([
    ['rules', () => fetchInBatches(undefined as never)],
    ['rules.path', () => fetchInBatches({ ...rules, path: '/v1/usage' })],
    ['rules.batchPath', () => fetchInBatches({ ...rules, batchPath: 'https://other.test/' })],
    ['rules.keyHeader', () => fetchInBatches({ ...rules, keyHeader: 'a key' })],
    ['rules.contentType', () => fetchInBatches({ ...rules, contentType: '' })],
    ['rules.maxItems', () => fetchInBatches({ ...rules, maxItems: 1 })],
    ['rules.maxItems', () => fetchInBatches({ ...rules, maxItems: undefined as never })],
    ['rules.maxBytes', () => fetchInBatches({ ...rules, maxBytes: 1e9 })],
    ['rules.before', () => fetchInBatches({ ...rules, before: undefined as never })],
    ['rules.after', () => fetchInBatches({ ...rules, after: 1 as never })],
    ['rules.textOf', () => fetchInBatches({ ...rules, textOf: undefined as never })],
    ['rules.read', () => fetchInBatches({ ...rules, read: 'json' as never })],
    ['rules.refusesWhole', () => fetchInBatches({ ...rules, refusesWhole: true as never })],
    ['rules.pathOfBatch', () => fetchInBatches({ ...rules, pathOfBatch: 'a' } as never)],
    ['options', () => fetchInBatches(rules, null as never)],
    ['fetch', () => fetchInBatches(rules, { fetch: 'fetch' as never })],
    ['maxWaitMs', () => fetchInBatches(rules, { maxWaitMs: 1001 })],
    ['maxItems', () => fetchInBatches(rules, { maxItems: 101 })],
    ['maxBytes', () => fetchInBatches(rules, { maxBytes: 500_001 })],
    ['maxWait', () => fetchInBatches(rules, { maxWait: 5 } as never)],
    ['batch', () => standardBatches({ batch: 'v1/events' } as never)],
  ])('%s', (field, make) => {
    expect(make).toThrow(expect.objectContaining({ constructor: InvalidInputError, field }))
  })
})

test('rules of your own: other names, another content type, the key within the item', async () => {
  const rules: BatchRules = {
    path: 'v1/usage',
    batchPath: 'v1/events',
    keyHeader: 'X-Key',
    contentType: 'application/cloudevents-batch+json',
    maxItems: 100,
    before: '[',
    after: ']',
    textOf: ({ key, body }) => `{"id":${JSON.stringify(key)},"data":${body}}`,
    read: ({ status }, items) =>
      status === 204 ? items.map(({ key }) => ({ key, status: 200, body: '{"id":"taken"}' })) : undefined,
    refusesWhole: () => true,
  }
  const wire: [string, RequestInit][] = []
  const inBatches = fetchInBatches(rules, {
    fetch: async (url, init) => (wire.push([url as string, init ?? {}]), new Response(null, { status: 204 })),
  })
  const send = (key: string) =>
    inBatches(URL_OF_ONE, {
      method: 'POST',
      body: '{"n":1}',
      headers: { 'content-type': 'application/json', 'x-key': key },
    })
  const replies = [send('a'), send('b')]
  await pass(10)
  for (const reply of replies) expect(await (await reply).text()).toBe('{"id":"taken"}')
  expect(wire).toMatchObject([
    [
      'https://billing.test/api/v1/events',
      {
        body: '[{"id":"a","data":{"n":1}},{"id":"b","data":{"n":1}}]',
        headers: { 'content-type': 'application/cloudevents-batch+json' },
      },
    ],
  ])
})

test('keys in quotes, as the draft has them, are bare in a batch', async () => {
  const { wire, send, told } = setUp()
  expect(await told(send('"a"'), send('"b"'))).toEqual(['200 {"id":"us_a"}', '200 {"id":"us_b"}'])
  expect(wire[0]?.keys).toEqual(['a', 'b'])
})

test.each([
  { before: 3, now: 3, options: {}, atOnce: 1 },
  { before: 1, now: 1, options: {}, atOnce: 1 },
  { before: 3, now: 2, options: {}, atOnce: 0 },
  { before: 3, now: 5, options: {}, atOnce: 0 },
  { before: 3, now: 3, options: { maxWaitMs: 2 }, atOnce: 0 },
])(
  'after $before together, $now with $options: $atOnce requests leave without a wait',
  async ({ before, now, options, atOnce }) => {
    const { send, wire } = setUp(takeAll, options)
    const together = (name: string, length: number) =>
      Promise.all(Array.from({ length }, (_, nth) => send(`${name}-${nth}`)))
    await Promise.all([together('before', before), pass(2)])
    const replies = together('now', now)
    await quiet()
    expect(wire).toHaveLength(1 + atOnce)
    await Promise.all([replies, pass(2)])
    expect(wire.map(({ keys }) => keys.length)).toEqual([before, now])
  },
)
