/** Searches Stripe for the PaymentIntents and Checkout Sessions of an order that the journal may have lost. */
import { HOUR_MS, MINUTE_MS } from '../../../core/model/time.ts'
import type { Clock } from '../../../core/runtime.ts'
import { deriveKey } from '../../../core/model/key.ts'
import type { OperationName } from '../../../core/model/key.ts'
import { createdBetween, SecretKeyError } from '../api.ts'
import type { StripeApi } from '../api.ts'
import { INTENTS_PATH } from '../entry.ts'
import { INTENT_METADATA, parseIntent } from '../intent.ts'
import type { Intent } from '../intent.ts'
import { ExpiringCache } from './cache.ts'
import { findRevisionNumber } from './new-revision.ts'
import { findCreatedAtMs, findSearchStartMs, isFirstTry } from './recovery.ts'
import { listSessions, needsAllOpenSessions } from './session-search.ts'
import { getAskedAccount } from './situation.ts'
import type { FoundIntent, Situation } from './situation.ts'
import type { Revision } from './state.ts'

/** Stripe's search index lags by under a minute, and by up to an hour in an outage (https://docs.stripe.com/search). */
const SEARCH_LAG_MS = 2 * MINUTE_MS
const MAX_SEARCH_LAG_MS = HOUR_MS
const SLOW_SEARCH_MS = 10_000
/** Stripe allows at most ten clauses in a search query. */
const MAX_CLAUSES = 10
/**
 * PaymentIntents without the order ID in their metadata are searched by key, up to this many revisions past the last
 * known one.
 */
const REVISIONS_AHEAD = 5

/**
 * A list of PaymentIntents. It is `undefined` if Stripe returned no complete list, in which case we cannot conclude
 * that a PaymentIntent does not exist.
 */
type Intents = readonly Intent[] | undefined

export class IntentSearch {
  readonly #stripe: StripeApi
  readonly #clock: Clock
  // The two caches below may be stale without harm. A PaymentIntent that was created after a result was cached is in
  // the journal, so no search has to find it.
  /** Searches that found nothing payable, by order. */
  readonly #results: ExpiringCache<readonly FoundIntent[]>
  /** The newest PaymentIntents by account. A job that charges many orders shares this list. */
  readonly #recent: ExpiringCache<Promise<Intents>>

  constructor(stripe: StripeApi, clock: Clock) {
    this.#stripe = stripe
    this.#clock = clock
    this.#results = new ExpiringCache(clock, MINUTE_MS)
    this.#recent = new ExpiringCache(clock, MINUTE_MS)
  }

  /**
   * @returns all PaymentIntents and Checkout Sessions of the order; `undefined` if a search or list request failed, so
   *   that some could be missing
   */
  async find(situation: Situation, isExpected: boolean): Promise<readonly FoundIntent[] | undefined> {
    const { name, request, revisions } = situation
    const asked = request.kind === 'webhook' ? request.found.account : getAskedAccount(request)
    const accounts = new Set(revisions.map(({ account }) => account))
    if (request.order || request.kind === 'checkout' || asked !== undefined || accounts.size === 0) accounts.add(asked)
    const isCacheable = !isExpected && isFirstTry(situation)
    const cacheKey = JSON.stringify([
      name.operationId,
      situation.hasCheckout && needsAllOpenSessions(situation),
      ...accounts,
    ])
    const cached = isCacheable ? this.#results.get(cacheKey) : undefined
    if (cached) return cached
    const found = new Map<string, FoundIntent>()
    const identify = createIdentifier(name)
    for (const account of accounts) {
      const intents = await this.#findInAccount(situation, account, isExpected, identify).catch((error: unknown) => {
        // Skip an account that we cannot access if only an earlier attempt used it and created nothing there. That
        // attempt must not block the order.
        const hadIntent = ({ state }: Revision): boolean =>
          state.kind !== 'draft' && !(state.kind === 'ended' && state.reason !== 'canceled')
        const isUnused =
          account !== undefined &&
          account !== asked &&
          !revisions.some((revision) => revision.account === account && hadIntent(revision))
        if (isUnused && error instanceof SecretKeyError && error.isForbidden) return []
        throw error
      })
      if (!intents) return undefined
      for (const intent of intents) {
        const revisionNumber = found.has(intent.id) ? undefined : identify(intent)
        if (revisionNumber !== undefined) found.set(intent.id, { intent, account, revisionNumber })
      }
    }
    // Cache an empty result in two cases. The first is `find`: browsers poll an unpaid order repeatedly, and Stripe
    // allows only 20 searches a second. The second is a slow search: it may have used up its caller's time limit, and
    // the next call would time out too if it had to search again.
    const isSlow = this.#clock.nowMs() - situation.nowMs > SLOW_SEARCH_MS
    if (isCacheable && found.size === 0 && (isSlow || (request.kind === 'find' && request.order)))
      this.#results.set(cacheKey, [])
    return [...found.values()]
  }

  async #findInAccount(
    situation: Situation,
    account: string | undefined,
    isExpected: boolean,
    identify: (intent: Intent) => number | undefined,
  ): Promise<Intents> {
    if (!situation.hasCheckout && !situation.revisions.some(({ session }) => session))
      return await this.#findIntents(situation, account, this.#listRecent(account, isExpected), identify)
    const listed = await listSessions(this.#stripe, situation, account, isExpected)
    if (!listed) return undefined
    const { sessions, isWhole } = listed
    // A customer can create the PaymentIntent of a lost Checkout Session at any time by paying. So list PaymentIntents
    // after the sessions, and use the cached list only if the order certainly has no session.
    const mayHaveSession = !isWhole || sessions.some((session) => identify(session) !== undefined)
    const listing = this.#listRecent(account, isExpected, !mayHaveSession)
    const intents = await this.#findIntents(situation, account, listing, identify)
    return intents && [...sessions, ...intents]
  }

  /** @param listing the request for the newest PaymentIntents. It runs in parallel with the search to save time */
  async #findIntents(
    situation: Situation,
    account: string | undefined,
    listing: Promise<Intents>,
    identify: (intent: Intent) => number | undefined,
  ): Promise<Intents> {
    const { name, revisions } = situation
    listing.catch(() => {})
    const hits: Intent[] = []
    // The clause with the order's ID finds every revision, however high its number.
    let clauses = [toClause(INTENT_METADATA.order, name.operationId)]
    let lastUnnamed = revisions.findLast(({ isNamed }) => !isNamed)?.entry.revision ?? 0
    for (let number = 1; number <= lastUnnamed + REVISIONS_AHEAD; clauses = []) {
      while (clauses.length < MAX_CLAUSES) clauses.push(toClause(INTENT_METADATA.key, deriveKey(name, number++)))
      const result = await this.#stripe.list(account, `${INTENTS_PATH}/search`, { query: clauses.join(' OR ') })
      const intents = this.#stripe.parseAll(result, parseIntent)
      if (!intents) {
        // The search failed, so fall back to a list: accounts in India have no search (https://docs.stripe.com/search).
        // Without `createdAt`, the list covers only 30 days. In live mode, use such a partial list only if Stripe
        // rejected the search, and not if the search failed temporarily.
        const isGuess = findCreatedAtMs(situation) === undefined
        if (this.#stripe.isLive && isGuess && result.kind !== 'rejected') return undefined
        return await this.#listSince(account, findSearchStartMs(situation))
      }
      hits.push(...intents)
      for (const intent of intents) if (intent.order === '') lastUnnamed = Math.max(lastUnnamed, identify(intent) ?? 0)
    }
    const recent = await listing
    return recent && [...hits, ...recent]
  }

  /** Lists the newest PaymentIntents. Unlike the search index, a list is up to date at once, so it covers the lag. */
  async #listRecent(account: string | undefined, isExpected: boolean, mayCache = true): Promise<Intents> {
    const list = (lagMs: number): Promise<Intents> => this.#listSince(account, this.#clock.nowMs() - lagMs)
    if (isExpected) return await list(MAX_SEARCH_LAG_MS)
    if (!mayCache) return await list(SEARCH_LAG_MS)
    const cacheKey = account ?? ''
    const listing = this.#recent.get(cacheKey) ?? this.#recent.set(cacheKey, list(SEARCH_LAG_MS))
    let intents: Intents
    try {
      intents = await listing
      return intents
    } finally {
      if (!intents) this.#recent.delete(cacheKey)
    }
  }

  async #listSince(account: string | undefined, sinceMs: number): Promise<Intents> {
    const result = await this.#stripe.list(account, INTENTS_PATH, createdBetween(sinceMs))
    // In test mode, treat a missing list endpoint as an empty list, because a user's fake Stripe may not implement it.
    const isMissing = result.kind === 'no-list' || result.kind === 'rejected'
    return isMissing && !this.#stripe.isLive ? [] : this.#stripe.parseAll(result, parseIntent)
  }
}

/** https://docs.stripe.com/search#escaping-quotes */
function toClause(field: string, value: string): string {
  return `metadata["${field}"]:"${value.replaceAll(/["\\]/g, '\\$&')}"`
}

/** Returns a function that maps a PaymentIntent of this order to its revision number, and any other to `undefined`. */
function createIdentifier(name: OperationName): (intent: Intent) => number | undefined {
  const MAX_UNNAMED_REVISION = 200
  let numbers: Map<string, number> | undefined
  return ({ key, scope, order }) => {
    if (key === '') return undefined
    if (order !== '')
      return scope === name.scope && order === name.operationId ? findRevisionNumber(name, key) : undefined
    numbers ??= new Map(
      Array.from({ length: MAX_UNNAMED_REVISION }, (_, index) => [deriveKey(name, index + 1), index + 1]),
    )
    return numbers.get(key)
  }
}
