/** Searches Stripe for the PaymentIntents and Checkout Sessions of an order, as far as search-plan.ts has decided. */
import { deriveKey } from '../../../core/model/operation/key.ts'
import type { OperationIdentity } from '../../../core/model/operation/key.ts'
import { MINUTE_MS } from '../../../core/util/time.ts'
import type { Clock } from '../../../core/runtime.ts'
import { createdBetween, SecretKeyError } from '../api/api.ts'
import type { ListResult, StripeApi } from '../api/api.ts'
import { findRevisionNumber, INTENTS_PATH, SESSIONS_PATH } from '../entry.ts'
import { INTENT_METADATA, parseIntent } from '../api/intent.ts'
import type { Intent } from '../api/intent.ts'
import { parseSession } from '../api/session.ts'
import { searchSubscriptionSessions } from '../api/subscription.ts'
import { ExpiringCache } from '../order/cache.ts'
import type { SearchPlan } from './search-plan.ts'
import type { FoundIntent } from '../order/situation.ts'

const SLOW_SEARCH_MS = 10_000
const MAX_CLAUSES = 10
/** PaymentIntents without the order ID in their metadata are searched by key, this many revisions past the last one. */
const REVISIONS_AHEAD = 5
/** The pages of sessions of any status that we read for a lost journal. Only they show a guest's free order. */
const MAX_LOST_PAGES = 10

/** `undefined` if a request failed, in which case we cannot conclude that something does not exist. */
type Intents = readonly Intent[] | undefined
type SearchTarget = SearchPlan['accounts'][number]
/** Maps a PaymentIntent or session of the order to its revision number, and any other to `undefined`. */
type Identify = (intent: Intent) => number | undefined

export class IntentSearch {
  readonly #clock: Clock
  // The two caches below may be stale without harm. A PaymentIntent that was created after a result was cached is in
  // the journal, so no search has to find it.
  /** Searches that found nothing. */
  readonly #empty: ExpiringCache<true>
  /** The newest PaymentIntents by account. A job that charges many orders shares this list. */
  readonly #recent: ExpiringCache<Promise<Intents>>

  constructor(clock: Clock) {
    this.#clock = clock
    this.#empty = new ExpiringCache(clock, MINUTE_MS)
    this.#recent = new ExpiringCache(clock, MINUTE_MS)
  }

  /** @returns the order's PaymentIntents and Checkout Sessions, or `undefined` if a request failed */
  async find(stripe: StripeApi, plan: SearchPlan): Promise<readonly FoundIntent[] | undefined> {
    const cacheKey = JSON.stringify([plan.identity.operationId, plan.sessions, !plan.open, plan.accounts])
    if (plan.cache !== 'never' && this.#empty.get(cacheKey)) return []

    const startMs = this.#clock.nowMs()
    const found = new Map<string, FoundIntent>()
    const identify = createIdentifier(plan.identity)

    for (const target of plan.accounts) {
      const intents = await this.#findInAccount(stripe, plan, target, identify).catch((error: unknown) => {
        if (target.isOptional && error instanceof SecretKeyError && error.isForbidden) return []
        throw error
      })
      if (!intents) return undefined

      // Later requests have newer statuses, so they overwrite earlier ones.
      for (const intent of intents) {
        const revisionNumber = identify(intent)
        if (revisionNumber !== undefined) found.set(intent.id, { intent, account: target.account, revisionNumber })
      }
    }

    // Stripe allows only 20 searches a second. And a slow search may have used up its caller's time limit, so that the
    // next call would time out too if it had to search again.
    const isSlow = this.#clock.nowMs() - startMs > SLOW_SEARCH_MS
    if (found.size === 0 && plan.cache !== 'never' && (isSlow || plan.cache === 'always'))
      this.#empty.set(cacheKey, true)

    return [...found.values()]
  }

  async #findInAccount(
    stripe: StripeApi,
    plan: SearchPlan,
    target: SearchTarget,
    identify: Identify,
  ): Promise<Intents> {
    const { account, customer } = target
    // A sign-up always has a customer, whose lists are short and current. So it works while the search is down.
    if (plan.sessions === 'subscription' && canRelyOnCustomer(plan, target)) {
      const listed = await stripe.list(account, SESSIONS_PATH, { customer })
      // Stripe may reject the filter for a deleted customer.
      if (listed.kind !== 'rejected') {
        const sessions = stripe.parseAll(listed, parseSession)
        const intents = sessions && (await listIntents(stripe, account, plan.sinceMs, Infinity, customer))
        return intents && [...sessions, ...intents]
      }
    }

    const hits = await searchIntents(stripe, plan, account, identify)
    const listed = hits && (await listSessions(stripe, plan, target))
    if (!hits || !listed) return undefined

    // Unlike the search index, a list is up to date at once. A customer can create the PaymentIntent of a lost Checkout
    // Session at any time by paying. So list after the sessions, and share the list only if the order has none.
    const listRecent = (): Promise<Intents> => listIntents(stripe, account, plan.unindexedFromMs, plan.maxPages)
    const mayShare = !plan.isLost && listed.isWhole && !listed.sessions.some((session) => identify(session))
    const cacheKey = `${account} ${plan.maxPages}`
    let recent: Intents
    try {
      recent = await (mayShare
        ? (this.#recent.get(cacheKey) ?? this.#recent.set(cacheKey, listRecent()))
        : listRecent())
    } finally {
      if (!recent) this.#recent.delete(cacheKey)
    }

    return recent && [...listed.sessions, ...hits, ...recent]
  }
}

async function searchIntents(
  stripe: StripeApi,
  plan: SearchPlan,
  account: string | undefined,
  identify: Identify,
): Promise<Intents> {
  const hits: Intent[] = []
  // The clause with the order's ID finds every revision, however high its number.
  let clauses: [string, string][] = [[INTENT_METADATA.order, plan.identity.operationId]]
  let { lastKeyOnly } = plan

  for (let number = 1; number <= lastKeyOnly + REVISIONS_AHEAD; clauses = []) {
    while (clauses.length < MAX_CLAUSES) {
      clauses.push([INTENT_METADATA.key, deriveKey(plan.identity, number)])
      number += 1
    }

    const result = await stripe.search(account, INTENTS_PATH, clauses)
    // Accounts in India have no search (https://docs.stripe.com/search), and neither may a user's fake, so they need a list.
    if (result.kind === 'rejected' || (result.kind === 'no-list' && !stripe.isLive))
      return await listIntents(stripe, account, plan.sinceMs, Infinity)
    // A 404 does not come from Stripe, so in live mode it justifies no list that is long, or that may begin too late.
    if (result.kind === 'no-list' && !plan.isSinceGuessed)
      return stripe.parseAll(await stripe.list(account, INTENTS_PATH, createdBetween(plan.sinceMs), 1), parseIntent)

    const intents = stripe.parseAll(result, parseIntent)
    if (!intents) return undefined
    hits.push(...intents)
    for (const intent of intents) if (intent.order === '') lastKeyOnly = Math.max(lastKeyOnly, identify(intent) ?? 0)
  }

  return hits
}

async function listIntents(
  stripe: StripeApi,
  account: string | undefined,
  fromMs: number,
  maxPages: number,
  customer?: string,
): Promise<Intents> {
  const result = await stripe.list(account, INTENTS_PATH, { customer, ...createdBetween(fromMs) }, maxPages)
  // In test mode, treat a missing list endpoint as an empty list, because a user's fake Stripe may not implement it.
  const isMissing = result.kind === 'no-list' || result.kind === 'rejected'
  return isMissing && !stripe.isLive ? [] : stripe.parseAll(acceptCutShort(result), parseIntent)
}

/** Sessions have no search. Reads the newest, and if that is not all of them, the lists that can be narrowed. */
async function listSessions(
  stripe: StripeApi,
  plan: SearchPlan,
  target: SearchTarget,
): Promise<{ sessions: readonly Intent[]; isWhole: boolean } | undefined> {
  if (plan.sessions === 'none') return { sessions: [], isWhole: true }

  const { open, isLost } = plan
  const { account, customer } = target
  // A subscription can be years old, and its payments have none of our metadata, so `sinceMs` must not hide it.
  const since = plan.sessions === 'payment' ? createdBetween(plan.sinceMs) : {}
  const first = await stripe.list(account, SESSIONS_PATH, since, isLost ? MAX_LOST_PAGES : 1)
  const newest = stripe.parseAll(acceptCutShort(first), parseSession)
  if (!newest || first.kind === 'complete') return newest && { sessions: newest, isWhole: true }

  const listed = customer === undefined ? undefined : await stripe.list(account, SESSIONS_PATH, { customer, ...since })
  // Stripe may reject the filter for a deleted customer.
  const own = listed && listed.kind !== 'rejected' ? stripe.parseAll(listed, parseSession) : []
  if (!own) return undefined

  let sessions = [...newest, ...own]
  const toMs = Math.min(open?.toMs ?? -Infinity, newest.at(-1)?.createdAtMs ?? Infinity)
  if (open && open.fromMs <= toMs) {
    // Times are whole seconds, so only a cursor keeps a burst from being read twice.
    const last = newest.findLast(({ session, createdAtMs }) => session.status === 'open' && createdAtMs <= toMs)
    const query = { status: 'open', ...createdBetween(open.fromMs, toMs), starting_after: last?.id }
    const result = await stripe.list(account, SESSIONS_PATH, query, plan.maxPages)
    const older = stripe.parseAll(acceptCutShort(result), parseSession)
    if (!older) return undefined
    sessions = [...sessions, ...older]
  }

  if (plan.sessions === 'payment' || (listed?.kind === 'complete' && canRelyOnCustomer(plan, target)))
    return { sessions, isWhole: false }

  const started = await searchSubscriptionSessions(
    stripe,
    account,
    plan.identity,
    sessions,
    plan.sessions === 'subscription',
  )
  return started && { sessions: [...sessions, ...started], isWhole: false }
}

/** Whether the customer's sessions show every subscription of the order. A lost journal may have known another customer. */
function canRelyOnCustomer({ isLost, mayPredateJournal }: SearchPlan, { customer }: SearchTarget): boolean {
  return customer !== undefined && !isLost && !mayPredateJournal
}

/** For a list that we have limited on purpose. What an ordinary call misses there is adopted from its webhook. */
function acceptCutShort(result: ListResult): ListResult {
  return result.kind === 'cut-short' ? { ...result, kind: 'complete' } : result
}

function createIdentifier(identity: OperationIdentity): Identify {
  const MAX_UNNAMED_REVISION = 200
  let numbers: Map<string, number> | undefined
  return ({ key, scope, order }) => {
    if (key === '') return undefined
    if (order !== '')
      return scope === identity.scope && order === identity.operationId ? findRevisionNumber(identity, key) : undefined
    numbers ??= new Map(
      Array.from({ length: MAX_UNNAMED_REVISION }, (_, index) => [deriveKey(identity, index + 1), index + 1]),
    )
    return numbers.get(key)
  }
}
