/** `tokenCredentials`, against an API that accepts only valid tokens. */
// @fresh-modules
import { apiDialect, createBillingClient, memoryJournal, tokenCredentials } from 'billonce'
import type {
  ApiDialectOptions,
  BillingClient,
  BillingClientOptions,
  CredentialsRequest,
  TokenRequest,
  TokenResult,
} from 'billonce'
import { deliverAll } from 'billonce/admin'
import { createTenants } from 'billonce/tenants'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { openWebhookShop } from '../routes/checkout/webhook-shop.ts'
import { fc } from '../support/fast-check.ts'
import { shareOf } from '../support/length.ts'
import { respondWith } from '../support/providers/index.ts'
import { advanceTime, BASE_URL, coffee, SCOPE, settled, virtualTime } from '../support/world.ts'

virtualTime()

let warnings: string[]
beforeEach(() => {
  warnings = []
  vi.spyOn(console, 'warn').mockImplementation((message) => void warnings.push(String(message)))
})
afterEach(() => {
  vi.restoreAllMocks()
  vi.unstubAllGlobals()
})

const MINUTE = 60_000
const HOUR = 60 * MINUTE
const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

/** A billing API that accepts only valid tokens, and the server that issues them. */
function setUpServers() {
  const validUntilMs = new Map<string, number>()
  const paid = new Set<string>()
  const statuses: number[] = []
  /** The customer and the token of each payment. */
  const payers: string[] = []
  const state = {
    issued: 0,
    rejectsAll: false,
    rejectionStatus: 401,
    isTokenServerDown: false,
    needsAction: false,
    /** How long the next response takes to arrive. */
    nextDelayMs: 0,
  }

  function issue(owner = 'token', lifeMs = HOUR): string {
    if (state.isTokenServerDown) throw new Error('The token server is down.')
    const token = `${owner}-${(state.issued += 1)}`
    validUntilMs.set(token, Date.now() + lifeMs)
    return token
  }

  function respond(request: Request, body: string): Response {
    const token = request.headers.get('authorization')?.replace('Bearer ', '') ?? ''
    if (state.rejectsAll || Date.now() >= (validUntilMs.get(token) ?? 0))
      return Response.json({ error: 'invalid_token' }, { status: state.rejectionStatus })

    if (body.includes('forbidden')) return Response.json({ error: 'forbidden' }, { status: 403 })
    if (state.needsAction) return Response.json({ id: 'pay_1', status: 'pending' })
    paid.add(request.headers.get('idempotency-key') ?? 'status check')
    if (body) payers.push(`${JSON.parse(body).customer} with ${token}`)
    return Response.json({ id: 'pay_1', status: 'paid' })
  }

  const fetch: typeof globalThis.fetch = async (input, init) => {
    const request = new Request(input, init)
    const response = respond(request, await request.text())
    statuses.push(response.status)

    const { nextDelayMs } = state
    state.nextDelayMs = 0
    if (nextDelayMs > 0) await sleep(nextDelayMs)
    return response
  }

  const revoke = (token: string) => validUntilMs.delete(token)
  return { fetch, issue, paid, payers, statuses, state, revoke, revokeAll: () => validUntilMs.clear() }
}

const description: ApiDialectOptions = {
  name: 'shop',
  key: { header: 'Idempotency-Key' },
  writes: {
    charge: {
      path: '/payments',
      statusPath: '/payments/{id}',
      read: ({ json: { id, status } }) => {
        if (status === 'paid') return { status: 'succeeded', id }
        return status === 'pending' ? { status: 'processing', id } : undefined
      },
    },
  },
}
const dialect = apiDialect(description)
const forbidden = { ...coffee, customer: 'forbidden' }

/** A token function whose stored token outlives a client, and is rejected until a refresh replaces it. */
function storeRevokedToken({ issue }: ReturnType<typeof setUpServers>): (request: TokenRequest) => TokenResult {
  let token = 'revoked'
  return ({ scope, forceRefresh }) => {
    if (forceRefresh) token = issue()
    return { scope, token }
  }
}

function startClient(
  { fetch }: ReturnType<typeof setUpServers>,
  getToken: (request: TokenRequest) => TokenResult | undefined | Promise<TokenResult | undefined>,
  options: Partial<BillingClientOptions> = {},
) {
  const credentials = tokenCredentials(getToken)
  const journal = memoryJournal()
  const billing = createBillingClient({
    baseUrl: BASE_URL,
    scope: SCOPE,
    journal,
    dialect,
    fetch,
    credentials,
    ...options,
  })
  const stop = billing.start()

  const charge = (operationId: string) => settled(billing.charge(coffee, { operationId }))
  const chargeMany = (count: number) =>
    settled(Promise.all(Array.from({ length: count }, (_, n) => billing.charge(coffee, { operationId: `order-${n}` }))))
  return { billing, charge, chargeMany, stop }
}

describe('a server that asks for tokens', () => {
  const askForTokens = (servers: ReturnType<typeof setUpServers>) =>
    startClient(servers, ({ scope }) => ({ scope, token: servers.issue(), expiresInMs: HOUR }))

  test('gets one token for all concurrent requests', { tags: 'full' }, async () => {
    const servers = setUpServers()

    await askForTokens(servers).chargeMany(50)

    expect(servers.paid.size).toBe(50)
    expect(servers.state.issued).toBe(1)
  })

  test('replaces the token before it expires', { tags: 'full' }, async () => {
    const servers = setUpServers()
    const { charge } = askForTokens(servers)

    for (let minute = 0; minute < 150; minute += 1) {
      await charge(`order-${minute}`)
      await advanceTime(MINUTE)
    }

    expect(servers.statuses).not.toContain(401)
    expect(servers.state.issued).toBe(3)
    expect(warnings).toEqual([])
  })

  test('gets one new token if many requests report a revoked one', { tags: 'full' }, async () => {
    const servers = setUpServers()
    const { charge, chargeMany } = askForTokens(servers)
    await charge('first')

    servers.revokeAll()
    await chargeMany(50)
    await advanceTime(10 * MINUTE)

    expect(servers.paid.size).toBe(51)
    expect(servers.state.issued).toBe(2)
  })

  test('does not refresh again for a rejected write that is retried much later', async () => {
    const servers = setUpServers()
    const { charge, stop } = askForTokens(servers)
    stop()
    await charge('first')
    servers.revokeAll()
    await charge('rejected')
    await charge('refreshes')

    await advanceTime(10 * MINUTE)
    await charge('rejected')

    expect(servers.statuses).toEqual([200, 401, 200, 200])
    expect(servers.state.issued).toBe(2)
  })

  test.each([401, 403])("refreshes after a %i, even if an older token's 401 arrives after it", async (status) => {
    const servers = setUpServers()
    const { billing, charge, stop } = askForTokens(servers)
    stop()
    await charge('first')
    await advanceTime(HOUR - MINUTE - 1000)

    // The slow request has the first token, which is then renewed.
    servers.revokeAll()
    servers.state.nextDelayMs = 5000
    void billing.charge(coffee, { operationId: 'slow' })
    await advanceTime(2000)
    await charge('renews')
    servers.revokeAll()
    servers.state.rejectionStatus = status
    await charge('rejected')
    await advanceTime(4000)

    expect(await charge('next')).toMatchObject({ status: 'succeeded' })
    expect(servers.statuses).toEqual([200, 401, 200, status, 200])
  })

  test("keeps its new token if an older token's 401 arrives late", async () => {
    const servers = setUpServers()
    const { billing, charge } = askForTokens(servers)
    await charge('first')
    await advanceTime(HOUR - MINUTE - 1000)

    servers.revokeAll()
    servers.state.nextDelayMs = 5000
    void billing.charge(coffee, { operationId: 'slow' })
    await advanceTime(2000)
    await charge('renews')
    await advanceTime(10 * MINUTE)

    expect(servers.paid.size).toBe(3)
    expect(servers.state.issued).toBe(2)
  })

  test('replaces a revoked token, even if a 403 arrives after its 401', async () => {
    const servers = setUpServers()
    const { billing, charge, stop } = askForTokens(servers)
    stop()
    await settled(billing.charge(forbidden, { operationId: 'forbidden' }))
    await charge('refreshes')
    await advanceTime(MINUTE)

    servers.state.nextDelayMs = 5000
    void billing.charge(forbidden, { operationId: 'forbidden' })
    await advanceTime(1000)
    servers.revokeAll()
    await charge('rejected')
    await advanceTime(5000)

    expect(await charge('next')).toMatchObject({ status: 'succeeded' })
  })

  test('sends nothing with a revoked token while its refresh fails', async () => {
    const servers = setUpServers()
    const { charge } = askForTokens(servers)
    await charge('first')
    servers.revokeAll()
    servers.state.isTokenServerDown = true

    await charge('second')
    await advanceTime(5 * MINUTE)
    servers.state.isTokenServerDown = false
    await advanceTime(5 * MINUTE)

    expect(servers.statuses).toEqual([200, 401, 200])
  })

  test("keeps each tenant's token apart, and refreshes only the rejected one", async () => {
    const servers = setUpServers()
    const credentials = tokenCredentials(({ scope }) => ({ scope, token: servers.issue(scope), expiresInMs: HOUR }))
    const tenants = createTenants({
      baseUrl: BASE_URL,
      journal: memoryJournal(),
      dialect,
      fetch: servers.fetch,
      credentials,
    })
    const chargeBoth = (operationId: string) =>
      settled(
        Promise.all(
          ['ada', 'ben'].map((scope) => tenants.client(scope).charge({ ...coffee, customer: scope }, { operationId })),
        ),
      )

    await chargeBoth('order-1')
    servers.revoke('ada-1')
    await chargeBoth('order-2')
    await chargeBoth('order-2')

    expect(servers.paid.size).toBe(4)
    expect(new Set(servers.payers)).toEqual(new Set(['ada with ada-1', 'ben with ben-2', 'ada with ada-3']))
  })

  test('ships a payment at the next check after a status check was the first to get a 401', async () => {
    const servers = setUpServers()
    const shipped: string[] = []
    const { charge } = startClient(servers, ({ scope }) => ({ scope, token: servers.issue(), expiresInMs: Infinity }), {
      onSettled: { charge: ({ operationId }) => void shipped.push(operationId) },
    })
    servers.state.needsAction = true
    await charge('order-1')

    servers.revokeAll()
    servers.state.needsAction = false
    for (let minute = 0; minute < 10; minute += 1) await advanceTime(MINUTE)

    expect(shipped).toEqual(['order-1'])
    expect(servers.statuses).toEqual([200, 401, 200])
  })

  test('asks at most twice a minute while the API rejects every token', { tags: 'full' }, async () => {
    const servers = setUpServers()
    const { charge } = askForTokens(servers)
    servers.state.rejectsAll = true

    for (let second = 0; second < 120; second += 1) {
      await charge(`order-${second}`)
      await advanceTime(1000)
    }

    expect(servers.state.issued).toBeLessThanOrEqual(6)

    servers.state.rejectsAll = false
    await advanceTime(20 * MINUTE)

    expect(servers.paid.size).toBe(120)
  })

  test(
    'gets at most one token an hour for a forbidden write, but still replaces a revoked one',
    { tags: 'full' },
    async () => {
      const servers = setUpServers()
      const { billing, charge } = startClient(servers, ({ scope }) => ({
        scope,
        token: servers.issue(),
        expiresInMs: HOUR,
      }))

      await settled(billing.charge(forbidden, { operationId: 'forbidden' }))
      await advanceTime(30 * MINUTE)

      expect(servers.state.issued).toBe(2)

      servers.revokeAll()
      await charge('order-1')
      await advanceTime(5 * MINUTE)

      expect(servers.paid.size).toBe(1)
    },
  )

  test(
    'gets under 30 tokens a day for a forbidden write, and sends the other writes at once',
    { tags: 'full' },
    async () => {
      const servers = setUpServers()
      const { billing, charge } = startClient(
        servers,
        ({ scope }) => ({ scope, token: servers.issue(scope, 48 * HOUR), expiresInMs: 48 * HOUR }),
        { operationIds: 'local' },
      )
      await settled(billing.charge(forbidden, { operationId: 'forbidden', sendBeforeMs: 23 * HOUR }))

      for (let hour = 0; hour < 24; hour += 1) {
        await advanceTime(HOUR)
        const startMs = Date.now()
        expect(await charge(`order-${hour}`)).toMatchObject({ status: 'succeeded' })
        expect(Date.now()).toBe(startMs)
      }

      expect(servers.statuses.filter((status) => status === 403).length).toBeGreaterThan(100)
      expect(servers.state.issued).toBeLessThan(30)
    },
  )

  test('sends the next write if the refresh after a 403 fails', async () => {
    const servers = setUpServers()
    const { billing, charge } = askForTokens(servers)
    await settled(billing.charge(forbidden, { operationId: 'forbidden' }))

    servers.state.isTokenServerDown = true

    expect(await charge('order-1')).toMatchObject({ status: 'succeeded' })
  })

  test('keeps using a valid token while the token server is down', async () => {
    const servers = setUpServers()
    const { charge } = askForTokens(servers)
    await charge('first')

    servers.state.isTokenServerDown = true
    await advanceTime(HOUR - 30_000)
    const beforeExpiry = await charge('second')
    await advanceTime(MINUTE)
    const afterExpiry = await charge('third')

    expect(beforeExpiry.status).toBe('succeeded')
    expect(afterExpiry).toMatchObject({ status: 'deferred', reason: 'no-credentials' })
  })

  test('asks again a minute after a call that hangs', async () => {
    const servers = setUpServers()
    let calls = 0
    const { charge } = startClient(servers, ({ scope }) =>
      (calls += 1) === 1 ? new Promise<never>(() => {}) : { scope, token: servers.issue(), expiresInMs: HOUR },
    )

    await charge('order-1')
    await advanceTime(5 * MINUTE)

    expect(servers.paid.size).toBe(1)
    expect(calls).toBe(2)
  })

  test('replaces a stored token whose 401 an earlier process got', async () => {
    const servers = setUpServers()
    const journal = memoryJournal()
    const getToken = storeRevokedToken(servers)

    for (const _ of [1, 2]) {
      const { billing, charge } = startClient(servers, getToken, { journal })
      await charge('order-1')
      await settled(billing.close())
      await advanceTime(MINUTE)
    }

    expect(servers.statuses).toEqual([401, 200])
  })

  test("waits in deliverAll while the refresh for an earlier run's 401 fails", async () => {
    const servers = setUpServers()
    const journal = memoryJournal()
    const getToken = storeRevokedToken(servers)
    const earlier = startClient(servers, getToken, { journal })
    await earlier.charge('order-1')
    await settled(earlier.billing.close())

    servers.state.isTokenServerDown = true
    setTimeout(() => (servers.state.isTokenServerDown = false), MINUTE)
    const { billing, stop } = startClient(servers, getToken, { journal })
    stop()
    await settled(deliverAll(billing))

    expect(servers.statuses).toEqual([401, 200])
  })

  test('replaces a stored token in the run of a cron job whose status check gets the 401, so that the next run ships', async () => {
    const servers = setUpServers()
    const journal = memoryJournal()
    const shipped: string[] = []
    let token = servers.issue()
    async function getToken({ scope, forceRefresh }: TokenRequest): Promise<TokenResult> {
      if (forceRefresh) token = await sleep(500).then(() => servers.issue())
      return { scope, token }
    }
    async function runJob(work: (billing: BillingClient) => Promise<unknown>): Promise<string> {
      const onSettled = { charge: () => void shipped.push('order-1') }
      const { billing, stop } = startClient(servers, getToken, { journal, onSettled })
      stop()
      await settled(work(billing).then(() => billing.close()))
      return token
    }
    servers.state.needsAction = true
    await runJob((billing) => billing.charge(coffee, { operationId: 'order-1' }))
    servers.state.needsAction = false
    servers.revokeAll()

    expect(await runJob((billing) => billing.resume()), 'the token when the run ends').toBe('token-2')
    await runJob((billing) => billing.resume())

    expect(shipped).toEqual(['order-1'])
  })

  test("gets no second token in each run of a cron job for a forbidden write's earlier 403", async () => {
    const servers = setUpServers()
    const journal = memoryJournal()

    for (const _ of [1, 2, 3]) {
      const getToken = ({ scope }: TokenRequest) => ({ scope, token: servers.issue(), expiresInMs: HOUR })
      const { billing, stop } = startClient(servers, getToken, { journal })
      stop()
      await settled(billing.charge(forbidden, { operationId: 'forbidden' }).then(() => billing.close()))
      await advanceTime(5 * MINUTE)
    }

    expect(servers.statuses).toEqual([403, 403, 403])
    expect(servers.state.issued).toBe(3)
  })

  test("replaces its token after a status check's 400 that correctStatus turns into a 401", async () => {
    const servers = setUpServers()
    const { billing, charge } = startClient(
      servers,
      ({ scope }) => ({ scope, token: servers.issue(), expiresInMs: HOUR }),
      {
        dialect: apiDialect({ ...description, correctStatus: ({ status }) => (status === 400 ? 401 : undefined) }),
      },
    )
    servers.state.needsAction = true
    await charge('order-1')

    servers.revokeAll()
    Object.assign(servers.state, { needsAction: false, rejectionStatus: 400 })
    await advanceTime(10 * MINUTE)

    expect(await billing.find({ kind: 'charge', operationId: 'order-1' })).toMatchObject({ status: 'succeeded' })
  })

  test("corrects a status check's 400 with the dialect of its write, although new writes use another", async () => {
    const servers = setUpServers()
    const journal = memoryJournal()
    const getToken = ({ scope }: TokenRequest) => ({ scope, token: servers.issue(), expiresInMs: HOUR })
    const old = apiDialect({
      ...description,
      name: 'old',
      correctStatus: ({ status }) => (status === 400 ? 401 : undefined),
    })
    const before = startClient(servers, getToken, { journal, dialect: old })
    servers.state.needsAction = true
    await before.charge('order-1')
    await settled(before.billing.close())
    const { billing, charge } = startClient(servers, getToken, { journal, dialect: [dialect, old] })
    await charge('gets-a-token')

    servers.revokeAll()
    Object.assign(servers.state, { needsAction: false, rejectionStatus: 400 })
    await advanceTime(10 * MINUTE)

    expect(await billing.find({ kind: 'charge', operationId: 'order-1' })).toMatchObject({ status: 'succeeded' })
  })

  test('does not wait an hour after a failed refresh, if the API responds to a revoked token with 403', async () => {
    const servers = setUpServers()
    const { charge } = askForTokens(servers)
    await charge('first')
    servers.revokeAll()
    Object.assign(servers.state, { rejectionStatus: 403, isTokenServerDown: true })
    await charge('second')
    await charge('third')

    servers.state.isTokenServerDown = false
    await advanceTime(10 * MINUTE)

    expect(servers.paid.size).toBe(3)
  })

  test('replaces a revoked token behind a function that adds a header', async () => {
    const servers = setUpServers()
    const getBearer = tokenCredentials(({ scope }) => ({ scope, token: servers.issue(), expiresInMs: HOUR }))
    const { charge } = startClient(servers, () => undefined, {
      async credentials(request) {
        const { scope, headers } = await getBearer(request)
        return { scope, headers: { ...headers, apikey: 'key' } }
      },
    })
    await charge('first')

    servers.revokeAll()
    await charge('second')
    await advanceTime(MINUTE)

    expect(servers.paid.size).toBe(2)
  })

  test("learns of a status check's 401 behind a function that spreads its result", async () => {
    const servers = setUpServers()
    const bearer = tokenCredentials(({ scope }) => ({ scope, token: servers.issue(), expiresInMs: HOUR }))
    const credentials = async (request: CredentialsRequest) => {
      const result = await bearer(request)
      return { ...result, headers: { ...result.headers, apikey: 'key' } }
    }
    const { charge } = startClient(servers, () => undefined, { credentials })
    servers.state.needsAction = true
    await charge('order-1')

    servers.revokeAll()
    servers.state.needsAction = false
    await advanceTime(10 * MINUTE)

    expect(servers.statuses).toEqual([200, 401, 200])
  })

  test('keeps its token after a 403 that correctStatus turns into a decline', async () => {
    const servers = setUpServers()
    const { billing, charge } = startClient(
      servers,
      ({ scope }) => ({ scope, token: servers.issue(), expiresInMs: HOUR }),
      { dialect: apiDialect({ ...description, correctStatus: ({ status }) => (status === 403 ? 402 : undefined) }) },
    )

    await settled(billing.charge(forbidden, { operationId: 'declined' }))
    await charge('order-1')

    expect(servers.state.issued).toBe(1)
  })

  test("replaces its token after the 401 of a webhook's look-up", async () => {
    const getToken = vi.fn(({ scope }: TokenRequest) => {
      return { scope, token: provider.credentials.authorization.replace('Bearer ', ''), expiresInMs: HOUR }
    })
    const client = { credentials: tokenCredentials(getToken) }
    const { deliver, payUnseen, provider, receipts } = openWebhookShop('mollie', { client })
    await payUnseen()

    const { onGet } = provider
    provider.onGet = respondWith(401)
    expect(await deliver()).toBe(503)
    provider.onGet = onGet
    await advanceTime(5000)

    expect(await deliver()).toBe(200)
    expect(getToken).toHaveBeenLastCalledWith(expect.objectContaining({ forceRefresh: true }))
    expect(receipts).toHaveLength(1)
  })
})

describe('a mistake in the function', () => {
  test.each([
    { expiresInMs: undefined, count: 1 },
    { expiresInMs: 3599, count: 1 },
    { expiresInMs: 86_400, count: 1 },
    { expiresInMs: 30_000, count: 0 },
    { expiresInMs: 59_873, count: 0 },
    { expiresInMs: 60_000, count: 0 },
  ])('logs $count warnings if each new token has the expiresInMs $expiresInMs', async ({ expiresInMs, count }) => {
    // The warning is logged only once for each copy of the module.
    vi.resetModules()
    const fresh = await import('../../src/credentials/token-credentials.ts')
    const credentials = fresh.tokenCredentials(({ scope }) => ({ scope, token: `token-${Date.now()}`, expiresInMs }))

    for (let minute = 0; minute < 10; minute += 1) {
      await credentials({ scope: SCOPE })
      await advanceTime(MINUTE)
    }

    expect(warnings).toEqual(Array(count).fill(expect.stringContaining('expiresInMs, in milliseconds')))
  })

  test('names the shape if the function returns only the token', async () => {
    const servers = setUpServers()

    const outcome = await startClient(servers, () => servers.issue() as never).charge('order-1')

    expect(outcome).toMatchObject({ reason: 'no-credentials', hint: expect.stringContaining('{ scope, token }') })
    expect(warnings).toEqual([expect.stringContaining('must return { scope, token }')])
  })

  test("logs an error's name, but not its message", async () => {
    await startClient(setUpServers(), () => Promise.reject(new RangeError('secret'))).charge('order-1')

    expect(warnings).toEqual(['billonce: the tokenCredentials function threw: RangeError. Log the error there.'])
  })

  test.each<[string, () => unknown, string]>([
    ['throws', () => Promise.reject(new TypeError('secret')), 'threw: TypeError'],
    ['hangs', () => new Promise(() => {}), 'timed out'],
    ['returns nothing', () => undefined, 'no { scope, token }'],
    ['returns another shape', () => ({ scope: SCOPE, access_token: 'secret' }), 'no { scope, token }'],
    [
      'returns a promise as the token',
      () => ({ scope: SCOPE, token: Promise.resolve('secret') }),
      'no { scope, token }',
    ],
  ])('names the cause while the function %s, and bills once it works', async (_, broken, hint) => {
    const servers = setUpServers()
    const getToken = vi.fn(broken as () => TokenResult)
    const { charge } = startClient(servers, getToken)

    expect(await charge('order-1')).toMatchObject({ status: 'deferred', hint: expect.stringContaining(hint) })
    expect(servers.statuses).toEqual([])

    getToken.mockImplementation(() => ({ scope: SCOPE, token: servers.issue(), expiresInMs: HOUR }))
    await advanceTime(5 * MINUTE)

    expect(servers.statuses).toEqual([200])
  })
})

describe('a page with a session', () => {
  function signIn(servers: ReturnType<typeof setUpServers>) {
    const session = { scope: SCOPE, token: servers.issue(), refreshes: 0 }
    const client = startClient(servers, ({ forceRefresh }) => {
      if (forceRefresh) Object.assign(session, { token: servers.issue(), refreshes: session.refreshes + 1 })
      return session
    })
    return { session, ...client }
  }

  test('refreshes an expired token once', { tags: 'full' }, async () => {
    const servers = setUpServers()
    const { session, chargeMany } = signIn(servers)

    await advanceTime(2 * HOUR)
    await chargeMany(20)
    await advanceTime(10 * MINUTE)

    expect(servers.paid.size).toBe(20)
    expect(session.refreshes).toBe(1)
  })

  test('does not refresh a token that the app has already replaced', async () => {
    const servers = setUpServers()
    const { session, charge } = signIn(servers)
    servers.revokeAll()
    await charge('order-1')

    session.token = servers.issue()
    await advanceTime(10 * MINUTE)

    expect(servers.paid.size).toBe(1)
    expect(session.refreshes).toBe(0)
  })

  test("neither uses nor refreshes the next user's token", async () => {
    const servers = setUpServers()
    const { session, charge } = signIn(servers)
    servers.revokeAll()
    await charge('order-1')

    Object.assign(session, { scope: 'org_43/test', token: servers.issue() })
    await advanceTime(30 * MINUTE)

    expect(servers.statuses).toEqual([401])
    expect(session.refreshes).toBe(0)
  })

  test('sends nothing after a sign-out', async () => {
    const servers = setUpServers()
    let user: TokenResult | undefined = { scope: SCOPE, token: servers.issue() }
    const { charge } = startClient(servers, () => user)
    await charge('first')

    user = undefined
    const outcome = await charge('second')

    expect(outcome).toMatchObject({ status: 'deferred', reason: 'no-credentials' })
    expect(servers.statuses).toEqual([200])
  })

  test('refreshes if the app has remembered its user, but no token', async () => {
    const servers = setUpServers()
    const { session, charge } = signIn(servers)
    Object.assign(session, { token: undefined })

    await charge('order-1')

    expect(servers.statuses).toEqual([200])
    expect(session.refreshes).toBe(1)
  })

  test.each([0, 15_000])('sends a rejected write after a reload, if only a sign-in works (%i ms)', async (ms) => {
    vi.stubGlobal('location', new URL(BASE_URL)).stubGlobal('navigator', { onLine: true })
    const servers = setUpServers()
    const journal = memoryJournal()
    let token = 'expired'
    async function getToken({ forceRefresh }: TokenRequest): Promise<TokenResult> {
      if (!forceRefresh) return { scope: SCOPE, token }
      await sleep(ms)
      throw new Error('login_required')
    }
    const { billing, charge } = startClient(servers, getToken, { journal })
    await charge('order-1')
    await settled(billing.close())

    token = servers.issue()
    startClient(servers, getToken, { journal })
    await advanceTime(5 * MINUTE)

    expect(servers.statuses).toEqual([401, 200])
  })

  test('sends other writes while one is forbidden and the refresh fails', async () => {
    const servers = setUpServers()
    const { billing, charge } = signIn(servers)
    servers.state.isTokenServerDown = true
    await settled(billing.charge(forbidden, { operationId: 'forbidden' }))
    await advanceTime(MINUTE)

    expect(await charge('order-1')).toMatchObject({ status: 'succeeded' })
  })

  test('sends other writes after the refresh for a forbidden one has hung', { tags: 'full' }, async () => {
    const servers = setUpServers()
    const session = { scope: SCOPE, token: servers.issue() }
    const { billing, charge } = startClient(servers, ({ forceRefresh }) =>
      forceRefresh ? new Promise<never>(() => {}) : session,
    )
    await settled(billing.charge(forbidden, { operationId: 'forbidden' }))

    await charge('order-1')
    await advanceTime(10 * MINUTE)

    expect(servers.paid.size).toBe(1)
  })

  test('takes the lock in a service worker, which has no document', async () => {
    const request = vi.fn((_name: string, hold: () => Promise<void>) => hold())
    vi.stubGlobal('location', new URL(BASE_URL)).stubGlobal('navigator', { onLine: true, locks: { request } })
    const servers = setUpServers()
    const { charge } = signIn(servers)

    servers.revokeAll()
    await charge('order-1')
    await advanceTime(MINUTE)

    expect(request).toHaveBeenCalledWith('billonce:token', expect.any(Function))
    expect(servers.paid.size).toBe(1)
  })
})

describe('tabs that share a sign-in', () => {
  /** Each tab keeps its own token, and a refresh gets one for the user who is signed in by then. */
  function openBrowser(servers: ReturnType<typeof setUpServers>) {
    let queue: Promise<unknown> = Promise.resolve()
    const locks = { request: (_name: string, hold: () => unknown) => (queue = queue.then(hold, hold)) }
    vi.stubGlobal('location', new URL(BASE_URL)).stubGlobal('navigator', { onLine: true, locks })
    const browser = { user: 'ada', refreshing: 0, mostAtOnce: 0, refreshedFor: [] as string[] }

    function openTab() {
      const { user: scope } = browser
      const session = { scope, token: servers.issue(scope) }

      async function refresh(): Promise<void> {
        browser.refreshedFor.push(`${session.scope} in a tab of ${scope}`)
        browser.mostAtOnce = Math.max(browser.mostAtOnce, (browser.refreshing += 1))
        await sleep(700)
        browser.refreshing -= 1
        Object.assign(session, { scope: browser.user, token: servers.issue(browser.user) })
      }

      const getToken = async ({ forceRefresh }: TokenRequest): Promise<TokenResult> => {
        if (forceRefresh) await refresh()
        return { ...session }
      }
      return { scope, session, ...startClient(servers, getToken, { scope }) }
    }

    return { browser, openTab }
  }

  test('refresh once each, and never at once', { tags: 'full' }, async () => {
    const servers = setUpServers()
    const { browser, openTab } = openBrowser(servers)
    const tabs = [openTab(), openTab(), openTab()]

    servers.revokeAll()
    for (const [index, { billing }] of tabs.entries())
      for (let n = 0; n < 20; n += 1) void billing.charge(coffee, { operationId: `order-${index}-${n}` })
    await advanceTime(10 * MINUTE)

    expect(servers.paid.size).toBe(60)
    expect(browser.refreshedFor).toHaveLength(3)
    expect(browser.mostAtOnce).toBe(1)
  })

  test('do not refresh the token of a user who has signed in while they waited for the lock', async () => {
    const servers = setUpServers()
    const { browser, openTab } = openBrowser(servers)
    const [first, second] = [openTab(), openTab()]
    servers.revokeAll()
    await first.charge('order-1')
    await second.charge('order-2')

    for (const { billing } of [first, second]) void billing.charge(coffee, { operationId: 'order-3' })
    await advanceTime(300)
    Object.assign(second.session, { scope: 'ben', token: servers.issue('ben') })
    await advanceTime(10 * MINUTE)

    expect(browser.refreshedFor).toEqual(['ada in a tab of ada'])
  })

  test("never send or refresh another user's token, in random histories", { tags: ['full', 'seeded'] }, async () => {
    const kinds = fc.constantFrom('charge', 'charge', 'revoke', 'switch user', 'notice the user', 'open a tab')
    const step = fc.record({ kind: kinds, tab: fc.nat(), waitMs: fc.constantFrom(0, 300, 1000, 40_000) })

    await fc.assert(
      fc.asyncProperty(fc.array(step, { minLength: 10, maxLength: 25 }), async (steps) => {
        const servers = setUpServers()
        const { browser, openTab } = openBrowser(servers)
        const tabs = [openTab(), openTab()]
        let storedCharges = 0

        for (const [index, { kind, tab, waitMs }] of steps.entries()) {
          const { billing, scope, session } = tabs[tab % tabs.length]!
          if (kind === 'charge') {
            storedCharges += 1
            // A tab that has noticed another user takes no call.
            billing
              .charge({ ...coffee, customer: scope }, { operationId: `order-${index}` })
              .catch(() => (storedCharges -= 1))
          }
          if (kind === 'revoke') servers.revokeAll()
          if (kind === 'switch user') browser.user = browser.user === 'ada' ? 'ben' : 'ada'
          if (kind === 'notice the user')
            Object.assign(session, { scope: browser.user, token: servers.issue(browser.user) })
          if (kind === 'open a tab') tabs.push(openTab())
          await advanceTime(waitMs)
        }

        // Each user comes back to their tabs.
        for (const user of ['ada', 'ben']) {
          browser.user = user
          for (const { scope, session } of tabs)
            if (scope === user) Object.assign(session, { scope, token: servers.issue(scope) })
          await advanceTime(10 * MINUTE)
        }

        expect(servers.payers).toHaveLength(storedCharges)
        for (const payer of servers.payers) expect(payer).toMatch(/^(\w+) with \1-/)
        for (const refresh of browser.refreshedFor) expect(refresh).toMatch(/^(\w+) in a tab of \1$/)
        expect(browser.mostAtOnce).toBeLessThanOrEqual(1)
      }),
      { numRuns: shareOf(150) },
    )
  })
})
