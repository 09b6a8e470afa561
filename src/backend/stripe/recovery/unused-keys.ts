/**
 * Keeps an order's idempotency keys free of gaps. A restored journal starts again at an earlier key, and learns of the
 * order's later revisions only because Stripe remembers that key. Stripe stores no key for a request that it has
 * rejected or never got (https://docs.stripe.com/api/idempotent_requests), and each account has its own keys. So such a
 * key is spent on a harmless request before the next one is used.
 */
import type { StoredRequest } from '../../../core/model/entry.ts'
import { INTENTS_PATH } from '../entry.ts'
import { encodeForm } from '../api/form.ts'
import { KEY_WINDOW_MS } from '../polling.ts'
import { update } from '../order/situation.ts'
import type { Situation, Step } from '../order/situation.ts'
import { isIn, isInAccount, isMerchants } from '../order/state.ts'
import type { Revision } from '../order/state.ts'

/**
 * A PaymentIntent that nobody can pay, because its ID is thrown away. Every real create request has our metadata, so it
 * conflicts with this one. The fields must never change, or two versions would conflict with each other.
 */
const PLACEHOLDER = {
  amount: 1000,
  currency: 'usd',
  description: 'billonce: placeholder for an unused idempotency key. It is never charged.',
}

/** The next step towards spending the keys before the draft's, or `undefined` if the draft may be sent. */
export function spendUnusedKeys(draft: Revision, { revisions, stripe, nowMs }: Situation): Step | undefined {
  const earlier = revisions.filter((revision) => isIn(revision, 'ended'))
  // The keys up to the last created revision were spent before it was created, but only in its account.
  const lastCreated = earlier.findLast((ended) => ended.state.reason === 'canceled' && !isMerchants(ended))
  const checkedUpTo = lastCreated && isInAccount(lastCreated, draft.account) ? lastCreated.entry.revision : 0
  for (const ended of earlier) {
    const { entry, state, unusedKey } = ended
    // An older order is searched for before every create, so it does not depend on its keys.
    if (nowMs - entry.namedAtMs > KEY_WINDOW_MS) continue
    // billonce 0.3.0 spends no key, and may have created that revision.
    if (entry.revision <= checkedUpTo && !unusedKey) continue
    const isUnused =
      unusedKey !== undefined ||
      state.reason === 'withdrawn' ||
      isMerchants(ended) ||
      !isInAccount(ended, draft.account)
    const hasArrived = stripe.found?.some(
      ({ intent, account }) =>
        intent.key === entry.key && account === draft.account && intent.createdAtMs >= entry.namedAtMs - 1000,
    )
    if (isUnused && !hasArrived && !stripe.spentKeys.has(entry.key)) return { kind: 'spend-key', ended, draft }
    if (unusedKey) return update({ ...ended, unusedKey: undefined })
  }
  return undefined
}

/** The request that spends the key of `ended` in the account of `draft`. */
export function buildSpendRequest(ended: Revision, draft: Revision): StoredRequest {
  const { keyHeader } = ended.entry.request
  return { ...draft.entry.request, path: INTENTS_PATH, keyHeader, body: encodeForm(PLACEHOLDER) }
}
