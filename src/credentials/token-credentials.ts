/** `tokenCredentials`: a `credentials` function for a bearer token that expires. */
import { raceTimeout } from '../core/async.ts'
import { describeCallbackError, ON_STATUS } from '../core/billing-api/credentials.ts'
import type { Credentials, OnStatus } from '../core/billing-api/credentials.ts'
import { isDevice } from '../core/device.ts'
import { mustBe, throwInvalid } from '../core/errors.ts'
import { HOUR_MS, MINUTE_MS } from '../core/util/time.ts'
import { warnOnce } from '../core/util/warn-once.ts'

/** The argument of a {@link tokenCredentials} function. */
export interface TokenRequest {
  /** The scope of the request that is about to be sent. In a page, its user may no longer be signed in. */
  readonly scope: string
  /** The token that your function has just returned is missing, or the server has rejected it. Get a new one. */
  readonly forceRefresh: boolean
}

/** The result of a {@link tokenCredentials} function. */
export interface TokenResult {
  /** The scope of the user or account that the token belongs to. A request of another scope is not sent with it. */
  readonly scope: string | null | undefined
  /** Sent as `Authorization: Bearer <token>`. */
  readonly token: string | null | undefined
  /**
   * How long the token is valid, in milliseconds. billonce then keeps the token until shortly before it expires, instead
   * of calling your function for each request. Leave it out in a page, so that a sign-out takes effect at once.
   *
   * @default the token is not kept
   */
  readonly expiresInMs?: number | undefined
}

type GetToken = Parameters<typeof tokenCredentials>[0]

interface Token {
  readonly scope: string
  /** Empty if the user is known, but has no token yet. */
  readonly value: string
  /** Set if the token is kept, in wall time. */
  readonly kept?: { readonly renewAtMs: number; readonly expiresAtMs: number }
}

/** A kept token is replaced this long before it expires, or after half of its life if that is later. */
const EXPIRY_MARGIN_MS = MINUTE_MS
/** If the server rejects every token, refresh only this often. Token servers have rate limits and quotas. */
const MIN_REFRESH_INTERVAL_MS = 30_000
/** A 403 to a token that has not expired is usually about one write, which is retried hundreds of times a day. */
const MIN_FORBIDDEN_INTERVAL_MS = HOUR_MS
/** While the user's function fails, call it only this often, however many requests there are. */
const MIN_FAILURE_INTERVAL_MS = 1000
/** How long a look-up waits for the refresh that its rejection has started. */
const MAX_LOOK_UP_WAIT_MS = 10_000
/** A call of the user's function that hangs blocks later calls, and other tabs, for this long. */
const HUNG_AFTER_MS = MINUTE_MS
const TOKEN_LOCK = 'billonce:token'
/** A server that gets this many new tokens in a row, and can keep none of them, has a mistake in its function. */
const MAX_WASTED_TOKENS = 5

/**
 * Creates the `credentials` option for a bearer token that expires. If the server responds with 401 or 403, billonce
 * refreshes the token before its next request. After a refresh, it waits 30 s before the next one, or an hour for a 403
 * to a token with `expiresInMs`. Concurrent requests share a refresh, and tabs take turns.
 *
 * If `getToken` throws, takes over 10 s or returns no token, nothing is sent. The write waits, and its `hint` says why.
 *
 * On a server, if `getToken` stores its token, let it replace an expired one without `forceRefresh`. Otherwise each new
 * process can fail a checkout's payment with that token. To add a header, wrap the result in a function that returns
 * `{ ...result, headers: { ...result.headers, apikey } }`. Without `...result`, a status check's 401 refreshes nothing.
 *
 * Tabs use the Web Lock `billonce:token`, so do not request it yourself. If a frozen tab holds it, another tab takes it
 * after two minutes. Your server may then see the old refresh token again, and sign the user out.
 *
 * @param getToken returns the current token and its owner's scope, or nothing while no user is signed in. Read the two
 *   together. Otherwise a sign-in between the two reads could bill the wrong user.
 * @throws {InvalidInputError} `getToken` is not a function
 * @example
 * const credentials = tokenCredentials(async ({ forceRefresh }) => {
 *   if (forceRefresh) await session.refresh()
 *   return { scope: session.scope, token: session.token }
 * })
 */
export function tokenCredentials(
  getToken: (request: TokenRequest) => TokenResult | null | undefined | Promise<TokenResult | null | undefined>,
): (request: { readonly scope: string; readonly previousStatus?: number | undefined }) => Promise<Credentials> {
  mustBe(typeof getToken === 'function', 'getToken', 'a function that returns { scope, token }')
  const sources = new Map<string, TokenSource>()

  return ({ scope, previousStatus }) => {
    const source = sources.get(scope) ?? new TokenSource(scope, getToken)
    sources.set(scope, source)
    return source.getCredentials(previousStatus)
  }
}

/** Gets the credentials of one scope. */
class TokenSource {
  readonly #scope: string
  readonly #getToken: GetToken
  /** What the user's function has returned last. */
  #latest: Token | undefined
  /** The status with which the server has rejected `#latest`. */
  #rejection: 401 | 403 | undefined
  /** Whether a client has reported a response. None does if the user's wrapper has copied only the headers. */
  #getsResponses = false
  /** The rejection in the `previousStatus` of a request that is waiting for `#pending`. */
  #earlierRejection: 401 | 403 | undefined
  #pending: { readonly token: Promise<Token>; readonly beganAtMs: number } | undefined
  #refreshedAtMs = -Infinity
  /** When a refresh has last failed for a token that may still work. */
  #gaveUpAtMs = -Infinity
  #wastedTokens = 0

  constructor(scope: string, getToken: GetToken) {
    this.#scope = scope
    this.#getToken = pauseAfterFailure(getToken)
  }

  async getCredentials(previousStatus: number | undefined): Promise<Credentials> {
    // An earlier process may have got the 401. But `previousStatus` does not say for which token, and would cause another
    // refresh for each rejected write. So it counts only until responses are reported.
    if (!this.#getsResponses && isRejection(previousStatus)) this.#earlierRejection = previousStatus

    const { scope, value } = await this.#shareToken()
    if (scope !== this.#scope) return { scope, headers: {} }
    if (!value) return throwNoToken({ isMistake: !isDevice() })

    const onStatus: OnStatus = (status, isAttempt) => this.#recordResponse(value, status, isAttempt)
    const listener = { [ON_STATUS]: onStatus }
    return { scope, headers: { authorization: `Bearer ${value}` }, ...listener }
  }

  /** Never rejects. */
  async #recordResponse(value: string, status: number, isAttempt = false): Promise<void> {
    this.#getsResponses = true

    // A late response to an older token says nothing about this one.
    if (value !== this.#latest?.value || !isRejection(status)) return
    // A 401 stays, because a 403 may cause no refresh.
    if (this.#rejection !== 401) this.#rejection = status

    // The journal does not store a look-up's status. If a cron job ended now, its next run would use the same stored token.
    if (!isAttempt) await raceTimeout(this.#shareToken(), MAX_LOOK_UP_WAIT_MS).catch(() => {})
  }

  /** Concurrent requests share one call of the user's function, and one refresh. */
  #shareToken(): Promise<Token> {
    if (this.#pending && isWithin(this.#pending.beganAtMs, HUNG_AFTER_MS)) return this.#pending.token

    const token = this.#getUsableToken().finally(() => {
      if (this.#pending?.token !== token) return
      this.#pending = undefined
      this.#earlierRejection = undefined
    })
    this.#pending = { token, beganAtMs: Date.now() }
    return token
  }

  async #getUsableToken(): Promise<Token> {
    const token = await this.#getCurrentToken()

    // A kept token has not expired, so a 403 in an earlier process was about its write, and would cost each run a token.
    const earlier = token.kept && this.#earlierRejection === 403 ? undefined : this.#earlierRejection
    const rejection = this.#rejection ?? earlier
    const needsRefresh = token.scope === this.#scope && (!token.value || rejection !== undefined)
    if (!needsRefresh || this.#isTooSoon(token, rejection)) return token

    // A 403 may be about one write only. A 401 from before a reload may be about a token that a sign-in has replaced.
    // A server does not try such a token, because a second 401 would stop `deliverAll` from waiting for the refresh.
    const mayWork = rejection === 403 || (isDevice() && token.value !== '' && this.#rejection === undefined)
    if (mayWork && isWithin(this.#gaveUpAtMs, MIN_REFRESH_INTERVAL_MS)) return token

    try {
      const refreshed = await withTabLock(() => this.#refresh(token))
      // Even if the token is still the same, so that only a new rejection causes another refresh.
      this.#rejection = undefined
      this.#refreshedAtMs = Date.now()
      return refreshed
    } catch (error) {
      if (!mayWork) throw error

      this.#rejection = undefined
      this.#gaveUpAtMs = Date.now()
      return await this.#getCurrentToken()
    }
  }

  #isTooSoon({ kept }: Token, rejection: 401 | 403 | undefined): boolean {
    const intervalMs = kept && rejection === 403 ? MIN_FORBIDDEN_INTERVAL_MS : MIN_REFRESH_INTERVAL_MS
    return isWithin(this.#refreshedAtMs, intervalMs)
  }

  async #getCurrentToken(): Promise<Token> {
    const latest = this.#latest
    if (latest?.kept && Date.now() < latest.kept.renewAtMs) return latest

    try {
      return await this.#load({ forceRefresh: false })
    } catch (error) {
      // The token server is down, but the kept token still works.
      if (latest?.kept && Date.now() < latest.kept.expiresAtMs) return latest
      throw error
    }
  }

  async #refresh(old: Token): Promise<Token> {
    // While we waited for the lock, another tab may have refreshed the token, or another user may have signed in.
    const current = await this.#load({ forceRefresh: false })
    const isSame = current.scope === old.scope && current.value === old.value
    return isSame ? await this.#load({ forceRefresh: true }) : current
  }

  /** Calls the user's function, and makes its result `#latest`. */
  async #load({ forceRefresh }: Pick<TokenRequest, 'forceRefresh'>): Promise<Token> {
    const calledAtMs = Date.now()
    const { scope, value, lifeMs } = await callGetToken(this.#getToken, { scope: this.#scope, forceRefresh })

    const isNew = value !== this.#latest?.value
    if (isNew) this.#rejection = undefined

    this.#wastedTokens = isNew && isMissingOrInSeconds(lifeMs) ? this.#wastedTokens + 1 : 0
    if (this.#wastedTokens === MAX_WASTED_TOKENS && !isDevice())
      warnOnce('the tokenCredentials function keeps returning new tokens. Return expiresInMs, in milliseconds.')

    const expiresAtMs = calledAtMs + lifeMs
    const kept = { expiresAtMs, renewAtMs: expiresAtMs - Math.min(EXPIRY_MARGIN_MS, lifeMs / 2) }
    const canKeep = lifeMs > 0 && value !== '' && scope === this.#scope
    this.#latest = canKeep ? { scope, value, kept } : { scope, value }
    return this.#latest
  }
}

/** Many servers respond to an expired token with 403. */
function isRejection(status: number | undefined): status is 401 | 403 {
  return status === 401 || status === 403
}

/**
 * A lifetime in seconds is usually under 10,000, or else a whole number of hours up to a day. A token that really lasts
 * half a minute or a minute is neither.
 */
function isMissingOrInSeconds(lifeMs: number): boolean {
  return lifeMs < 10_000 || (lifeMs <= 86_400 && lifeMs % 3600 === 0)
}

/** After `getToken` has thrown, the same call throws that error again for a moment, without calling it. */
function pauseAfterFailure(getToken: GetToken): GetToken {
  let failure: { readonly error: unknown; readonly forceRefresh: boolean; readonly atMs: number } | undefined

  return async (request) => {
    const { forceRefresh } = request
    if (failure?.forceRefresh === forceRefresh && isWithin(failure.atMs, MIN_FAILURE_INTERVAL_MS)) throw failure.error

    try {
      return await getToken(request)
    } catch (error) {
      failure = { error, forceRefresh, atMs: Date.now() }
      throw error
    }
  }
}

/**
 * Calls the user's function, and checks its result. It also logs mistakes, because in the background no caller gets the
 * error. A device logs no error of the function, which throws there whenever the network is down.
 *
 * @throws the function's error, or an `InvalidInputError` if no user is signed in or the result has the wrong shape
 */
async function callGetToken(getToken: GetToken, request: TokenRequest): Promise<Token & { readonly lifeMs: number }> {
  let result
  try {
    result = await getToken(request)
  } catch (error) {
    if (!isDevice()) warnOnce(`${describeCallbackError('the tokenCredentials function', error)} Log the error there.`)
    throw error
  }
  if (!result) return throwNoToken({ isMistake: false })

  const value = result.token ?? ''
  const hasShape = 'scope' in Object(result) && 'token' in result && typeof value === 'string'
  if (!hasShape || !result.scope) return throwNoToken({ isMistake: !hasShape })

  return { scope: result.scope, value, lifeMs: Number(result.expiresInMs) || 0 }
}

function throwNoToken({ isMistake }: { isMistake: boolean }): never {
  if (isMistake) warnOnce('the tokenCredentials function must return { scope, token }, two strings. Nothing is sent.')
  return throwInvalid('tokenCredentials', 'got no { scope, token } from your function')
}

/** Whether `atMs` is less than `spanMs` ago. It is not if the clock has been set back since. */
function isWithin(atMs: number, spanMs: number): boolean {
  return atMs <= Date.now() && Date.now() < atMs + spanMs
}

/** Lets one tab or worker refresh at a time, because a server that sees a refresh token twice may sign the user out. */
async function withTabLock(refresh: () => Promise<Token>): Promise<Token> {
  const run = (): Promise<Token | undefined> => raceTimeout(refresh(), HUNG_AFTER_MS)
  const locks = isDevice() ? globalThis.navigator?.locks : undefined

  const token = await (locks ? runInTurn(locks, run) : run())
  return token ?? throwInvalid('tokenCredentials', 'got no token from your function within 60 s')
}

/** Calls `work` exactly once: under the lock, or without it if the browser denies locks, as in a sandboxed frame. */
async function runInTurn<T>(locks: LockManager, work: () => Promise<T>): Promise<T> {
  const stopWatching = watchForFrozenHolder(locks)
  let running: Promise<T> | undefined
  const runOnce = (): Promise<T> => {
    stopWatching()
    return (running ??= work())
  }

  // The request also rejects if `work` fails, or if another tab takes the lock away. Both leave the result to `work`.
  return await locks.request(TOKEN_LOCK, runOnce).catch(runOnce)
}

/**
 * A running tab releases the lock within `HUNG_AFTER_MS`, but a frozen tab's timers stand still. So if two checks that
 * far apart find the same holder, steal the lock and release it at once. The waiting tabs then get it in turn:
 * https://w3c.github.io/web-locks/#dom-lockoptions-steal
 *
 * @returns a function that stops the checks
 */
function watchForFrozenHolder(locks: LockManager): () => void {
  let previousHolder: string | undefined
  const check = async (): Promise<void> => {
    const { held } = await locks.query()
    const holder = held?.find(({ name }) => name === TOKEN_LOCK)?.clientId
    if (holder && holder === previousHolder) await locks.request(TOKEN_LOCK, { steal: true }, () => {})
    previousHolder = holder
  }

  // One check at a time. Otherwise two tabs could both find the frozen holder, and the second would steal from the first.
  const timer = setInterval(() => void locks.request(`${TOKEN_LOCK}:check`, check).catch(() => {}), HUNG_AFTER_MS)
  return () => clearInterval(timer)
}
