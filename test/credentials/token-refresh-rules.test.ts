/** When `tokenCredentials` calls its function, without a client. token-credentials.test.ts has the histories. */
// @fresh-modules
import type { TokenRequest, TokenResult } from 'billonce'
import { afterEach, describe, expect, test, vi } from 'vitest'
import { ON_STATUS } from '../../src/core/billing-api/credentials.ts'
import type { OnStatus } from '../../src/core/billing-api/credentials.ts'
import { HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { advanceTime, settled, virtualTime } from '../support/world.ts'

virtualTime()
afterEach(() => {
  vi.restoreAllMocks()
  vi.unstubAllGlobals()
})

type GetToken = (request: TokenRequest, call: number) => TokenResult | undefined | Promise<TokenResult | undefined>

const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))
const fail = (): Promise<never> => Promise.reject(new Error('The token server is down.'))
const sameToken = () => ({ scope: 'ada', token: 'token' })
const newKeptToken: GetToken = (_, call) => ({ scope: 'ada', token: `token-${call}`, expiresInMs: 48 * HOUR_MS })

async function setUp(getToken: GetToken) {
  // A warning is logged only once for each copy of the module.
  vi.resetModules()
  const { tokenCredentials } = await import('../../src/credentials/token-credentials.ts')
  const warn = vi.spyOn(console, 'warn').mockImplementation(() => {})

  const calls: TokenRequest[] = []
  const credentials = tokenCredentials((request) => getToken(request, calls.push(request)))
  const get = (previousStatus?: number) => credentials({ scope: 'ada', previousStatus })

  /** Gets credentials, and reports the response to their request. */
  const send = async (status: number, isAttempt = true): Promise<void> =>
    await (Reflect.get(await get(), ON_STATUS) as OnStatus)(status, isAttempt)

  return { calls, get, send, warn, countForced: () => calls.filter(({ forceRefresh }) => forceRefresh).length }
}

describe("another user's token", () => {
  test('is in no header, and is not refreshed for an earlier 401', async () => {
    const { get, countForced } = await setUp(() => ({ scope: 'ben', token: 'token' }))

    expect(await get(401)).toEqual({ scope: 'ben', headers: {} })
    expect(countForced()).toBe(0)
  })

  test('is not asked for if that user signs in during the wait for the lock', async () => {
    const { get, countForced } = await setUp((_, call) => ({ scope: call === 1 ? 'ada' : 'ben', token: undefined }))

    await get()

    expect(countForced()).toBe(0)
  })

  test('is not kept', async () => {
    const { get } = await setUp((_, call) => ({
      ...sameToken(),
      scope: call > 1 ? 'ada' : 'ben',
      expiresInMs: HOUR_MS,
    }))
    await get()

    expect(await get()).toMatchObject({ scope: 'ada' })
  })
})

describe('a missing token', () => {
  test.each([undefined, null, 'ada'])('throws if the scope is %s', async (scope) => {
    const { get } = await setUp(() => ({ scope, token: undefined }))

    await expect(get()).rejects.toThrow('no { scope, token }')
  })

  test('is not kept', async () => {
    const { get } = await setUp((_, call) => ({ scope: 'ada', token: call > 3 ? 'token' : '', expiresInMs: HOUR_MS }))
    await expect(get()).rejects.toThrow('no { scope, token }')

    expect(await get()).toMatchObject({ headers: { authorization: 'Bearer token' } })
  })
})

describe('a refresh', () => {
  test.each([401, 403])('follows an earlier %i only once', async (status) => {
    const { get, countForced } = await setUp(sameToken)

    await get(status)
    await advanceTime(MINUTE_MS)
    await get()

    expect(countForced()).toBe(1)
  })

  test('is not repeated if it returns the same token', async () => {
    const { get, send, countForced } = await setUp(sameToken)
    await send(401)

    await get()
    await advanceTime(MINUTE_MS)
    await get()

    expect(countForced()).toBe(1)
  })

  test.each([401, 403])('is repeated 30 s after a %i for a token that is not kept', async (status) => {
    const { get, send, countForced } = await setUp(sameToken)
    await send(status)
    await send(status)

    await advanceTime(30_000)
    await get()

    expect(countForced()).toBe(2)
  })

  test.each([
    ['an hour after a 403', 403, HOUR_MS],
    ['if the clock was set back', 401, -HOUR_MS],
  ])('of a kept token is repeated %s', async (_, status, shiftMs) => {
    const { get, send, calls } = await setUp(newKeptToken)
    await send(status)
    await send(status)

    vi.setSystemTime(Date.now() + shiftMs)
    await get()

    expect(calls).toHaveLength(3)
  })

  test('of a kept token is skipped if another process has stored a new one', async () => {
    let stored = 'old'
    const { get, send, countForced } = await setUp(() => ({ scope: 'ada', token: stored, expiresInMs: HOUR_MS }))
    await send(401)
    stored = 'new'

    expect(await get()).toMatchObject({ headers: { authorization: 'Bearer new' } })
    expect(countForced()).toBe(0)
  })

  test('that has failed after a 403 is not repeated within 30 s', async () => {
    const { send, countForced } = await setUp(({ forceRefresh }) => (forceRefresh ? fail() : sameToken()))

    for (let second = 0; second < 29; second += 1) {
      await send(403)
      await advanceTime(1000)
    }

    expect(countForced()).toBe(1)
  })

  test('that fails after a 403 does not hide a sign-out', async () => {
    const { get, send, countForced } = await setUp(({ forceRefresh }) => {
      if (forceRefresh) return fail()
      return countForced() > 0 ? undefined : sameToken()
    })
    await send(403)

    await expect(get()).rejects.toThrow('no { scope, token }')
  })

  test('that hangs delays a look-up by ten seconds', async () => {
    const { send } = await setUp(({ forceRefresh }) => (forceRefresh ? new Promise(() => {}) : sameToken()))
    const startMs = Date.now()

    await settled(send(401, false))

    expect(Date.now() - startMs).toBe(10_000)
  })

  test('takes no lock on a server, although Node has Web Locks', async () => {
    const request = vi.fn()
    vi.stubGlobal('navigator', { locks: { request } })
    const { get, countForced } = await setUp(sameToken)

    await get(401)

    expect(countForced()).toBe(1)
    expect(request).not.toHaveBeenCalled()
  })
})

describe('the function', () => {
  test('is called once a second while it fails, however many requests there are', async () => {
    const { get, calls } = await setUp(fail)

    for (let request = 0; request < 30; request += 1) {
      await expect(get()).rejects.toThrow('The token server is down.')
      await advanceTime(100)
    }

    expect(calls).toHaveLength(3)
  })

  test("is called again after half of a short token's life, counted from before the call", async () => {
    const { get, calls } = await setUp(() => sleep(9000).then(() => ({ ...sameToken(), expiresInMs: MINUTE_MS })))
    void get()

    await advanceTime(29_000)
    void get()
    expect(calls).toHaveLength(1)

    await advanceTime(2000)
    void get()
    expect(calls).toHaveLength(2)
  })

  test('still shares its second call when the first, which has hung, ends', async () => {
    const { get, calls } = await setUp(() => sleep(70_000).then(sameToken))

    for (const waitMs of [65_000, 10_000, 0]) {
      void get()
      await advanceTime(waitMs)
    }

    expect(calls).toHaveLength(2)
  })

  test('causes no warning if it keeps its own token', async () => {
    const { get, warn } = await setUp(sameToken)

    for (let request = 0; request < 7; request += 1) await get()

    expect(warn).not.toHaveBeenCalled()
  })

  test('causes no warning on a device, for new tokens or for an error', async () => {
    vi.stubGlobal('location', {})
    const { get, warn } = await setUp((_, call) => (call > 6 ? fail() : { scope: 'ada', token: `token-${call}` }))

    for (let request = 0; request < 6; request += 1) await get()
    await expect(get()).rejects.toThrow('is down')

    expect(warn).not.toHaveBeenCalled()
  })
})
