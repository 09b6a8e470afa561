/**
 * Stores the PaymentIntents and Checkout Sessions of an order that exist at Stripe but are missing from the journal,
 * and cancels those that must not stay payable.
 */
import { describeOperation } from '../../../core/errors.ts'
import { toCanonicalJson } from '../../../core/model/canonical-json.ts'
import { INTENTS_PATH, SESSIONS_PATH } from '../entry.ts'
import { toAnswer, toPayment } from '../intent.ts'
import type { Intent } from '../intent.ts'
import { createRevision, getNextNumber } from './new-revision.ts'
import { SEARCH, toRef, update, WAIT } from './situation.ts'
import type { FoundIntent, Situation, Step } from './situation.ts'
import { findPaid, isIn, isInAccount } from './state.ts'
import type { Revision, Terms } from './state.ts'
import { endRevision } from './tries.ts'

/**
 * Statuses of a PaymentIntent, from least to most important to store. `idle` means that it can be paid, but only if we
 * send a confirm request.
 */
const STATUSES = ['canceled', 'idle', 'requires-action', 'processing', 'paid'] as const
type Status = (typeof STATUSES)[number]

/** The next step for the PaymentIntents and Checkout Sessions that a webhook or a search has found, if any. */
export function adoptFound(situation: Situation): Step | undefined {
  const { revisions, request, stripe } = situation
  const candidates = [...(request.kind === 'webhook' ? [request.found] : []), ...(stripe.found ?? [])]
  // Store the most important status first, so that a crash cannot leave only a less important one in the journal. Of
  // two open Checkout Sessions, prefer the later one, because the customer may have its URL.
  const rank = ({ intent }: FoundIntent): number => STATUSES.indexOf(classify(intent))
  const order = ({ intent, revisionNumber }: FoundIntent): number =>
    intent.session?.status === 'open' ? -revisionNumber : revisionNumber
  const sorted = candidates
    .map((candidate) => resolve(candidate, candidates, situation))
    .toSorted((a, b) => rank(b) - rank(a) || order(a) - order(b))
  for (const candidate of sorted) {
    const { id, session } = candidate.intent
    if (isOnRecord(id, revisions) || isOnRecord(session?.intentId ?? '', revisions)) continue
    const step = isInOtherAccount(candidate, situation)
      ? noteOtherAccount(candidate, situation)
      : adopt(candidate, situation)
    if (step) return step
  }
  return undefined
}

/**
 * Brings a found Checkout Session, or its PaymentIntent, up to date without another request to Stripe. It uses this
 * run's earlier responses and the journal.
 */
function resolve(candidate: FoundIntent, candidates: readonly FoundIntent[], situation: Situation): FoundIntent {
  const { intent, revisionNumber } = candidate
  const current = situation.stripe.intents.get(intent.id)
  if (current?.session) return { ...candidate, intent: current }
  // Treat an expired session as canceled if its revision has ended or has a successor. Both happen only after we have
  // verified that the session can never be paid.
  const slot = situation.revisions.find(({ entry }) => entry.revision === revisionNumber)
  const hasEnded = isIn(slot, 'ended') && slot.state.reason === 'canceled'
  const isDead =
    intent.session?.status === 'expired' &&
    (hasEnded || candidates.some((other) => other.revisionNumber > revisionNumber))
  return isDead ? { ...candidate, intent: { ...intent, status: 'canceled' } } : candidate
}

function classify(intent: Intent): Status {
  const { status } = toAnswer(intent)
  if (intent.status === 'canceled') return 'canceled'
  return status === 'paid' || status === 'processing' || status === 'requires-action' ? status : 'idle'
}

/**
 * Whether a webhook comes from an account that the order never used. A connected account can put any metadata on its
 * own payments, so its webhooks count only for its own orders.
 */
function isInOtherAccount({ account }: FoundIntent, { request, revisions }: Situation): boolean {
  const tried = revisions.filter((revision) => !isIn(revision, 'closed'))
  return request.kind === 'webhook' && tried.length > 0 && !tried.some((revision) => isInAccount(revision, account))
}

function noteOtherAccount({ intent: listed, account }: FoundIntent, situation: Situation): Step | undefined {
  const { revisions, stripe } = situation
  const current = stripe.intents.get(listed.id)
  if (!current) return { kind: 'retrieve', ref: { intentId: listed.id, account } }
  const payment = toPayment(current)
  const isNoted = revisions.some(({ entry }) => entry.evidence.some(({ receiptId }) => receiptId === payment.id))
  const latest = revisions.at(-1)
  if (current.status !== 'succeeded' || isNoted || !latest) return undefined
  const error = `${describeOperation(latest.entry)}: ${payment.id} names this order, but was paid to ${account ?? 'the platform'}, which is not the order's account. It does not pay the order. Look at it in Stripe's Dashboard.`
  return { kind: 'note-unexpected', payment, error }
}

/** Whether the ID belongs to an open revision's PaymentIntent or Checkout Session, or to a stored payment. */
export function isOnRecord(id: string, revisions: readonly Revision[]): boolean {
  return revisions.some(({ state }) =>
    state.kind === 'open'
      ? state.intentId === id
      : (state.kind === 'paid' || state.kind === 'fulfilled') && state.payment.id === id,
  )
}

/** Stores a PaymentIntent or Checkout Session that the journal lacks, under the revision whose key it carries. */
function adopt({ intent: listed, account, revisionNumber }: FoundIntent, situation: Situation): Step | undefined {
  const { revisions, request, stripe } = situation
  const slot = revisions.find(({ entry }) => entry.revision === revisionNumber)
  const latest = revisions.at(-1)
  const isSettled = isIn(latest, 'closed') || findPaid(revisions) !== undefined
  const isOfSession = listed.checkoutDigest !== '' && !listed.session
  // Skip the canceled PaymentIntent of a Checkout Session. If the session is still payable, it is listed separately.
  if (isOfSession && listed.status === 'canceled') return undefined
  const current = stripe.intents.get(listed.id) ?? (listed.status === 'canceled' ? listed : undefined)
  const status = classify(current ?? listed)
  const ref = { intentId: listed.id, account }
  // Retrieving a PaymentIntent of a Checkout Session returns the session, which we then adopt instead.
  if (isOfSession && !current) return { kind: 'retrieve', ref }
  // This PaymentIntent belongs to a Checkout Session that the retrieve did not find. We must not confirm or cancel such
  // a PaymentIntent, so store it only if it is paid.
  if (isOfSession && status !== 'paid') return undefined

  // Ignore an `idle` (unconfirmed or declined) PaymentIntent that the order does not need. These are normal: the
  // webhook for a create request often arrives before the response, and a 500 can leave behind a PaymentIntent that we
  // will never confirm.
  const isCreateEvent = request.kind === 'webhook' && !stripe.found && isIn(slot, 'draft')
  if (status === 'idle' && (isSettled || isCreateEvent || (slot && !isIn(slot, 'draft', 'overruled')))) return undefined
  // Search Stripe before storing an `idle` PaymentIntent, because later runs assume that a stored open PaymentIntent is
  // the order's latest. This one may be left over from a 500 response, and a later one may already be paid.
  if (status === 'idle' && !stripe.found) return SEARCH
  if (!current) return { kind: 'retrieve', ref }
  const strayStep = current.session && handleStray(current, { account, revisionNumber, isSettled }, situation)
  if (strayStep) return strayStep === 'skip' ? undefined : strayStep
  // For a paid or closed order, store only payments. Cancel whatever the customer could still complete.
  if (isSettled && status !== 'paid')
    return status === 'requires-action' && !stripe.cancels.has(listed.id) ? { kind: 'cancel', ref } : undefined

  const isSlotFree = isIn(slot, 'draft', 'overruled') || (status !== 'canceled' && isIn(slot, 'ended'))
  const isAfterLatest = revisionNumber >= getNextNumber(situation)
  if (status === 'canceled') {
    // Record a canceled PaymentIntent so that its idempotency key is never reused. Stripe may have forgotten that key
    // while it still remembers the key of the next revision.
    if (!isSlotFree && !isAfterLatest) return undefined
    if (!stripe.found) return SEARCH
  }
  // End the current draft first. Otherwise another process could create and confirm the draft's PaymentIntent in
  // addition to the adopted one.
  if (isIn(latest, 'draft') && latest !== slot) return update(endRevision(latest, 'not-created'))

  // If the revision with this key is already in use, store the PaymentIntent in a new revision. Two PaymentIntents can
  // carry the same key if Stripe forgot the key between the two create requests.
  const number = slot ? getNextNumber(situation) : revisionNumber
  const target = isSlotFree ? slot : createRevision(situation, number, { kind: 'draft' })
  const adopted = withIntent(target, current, account)
  // If the order's last payment is a failed bank debit, the merchant may never have been notified. Store the revision
  // as open, so that the next step records the failure and makes `onFailed` due.
  const isLastFailure =
    current.session?.status === 'complete' && !stripe.found?.some((other) => other.revisionNumber > revisionNumber)
  return update(status === 'canceled' && !isLastFailure ? endRevision(adopted, 'canceled') : adopted)
}

/**
 * Decides what has to happen before we store a Checkout Session that no revision refers to.
 *
 * @returns a step to take first, `skip` if the session must not be stored now, or `undefined` if it can be stored
 */
function handleStray(
  stray: Intent,
  found: Omit<FoundIntent, 'intent'> & { readonly isSettled: boolean },
  situation: Situation,
): Step | 'skip' | undefined {
  const { revisions, stripe } = situation
  const status = classify(stray)
  // Skip a free session if the order is already paid. It took no money, so it is not a second payment.
  if (status === 'paid' && stray.amount === 0 && findPaid(revisions)) return 'skip'
  if (status === 'canceled') return undefined
  const isOpen = status === 'requires-action'

  const live = revisions
    .filter((revision) => isIn(revision, 'open'))
    .filter(({ state }) => stripe.intents.get(state.intentId)?.status !== 'canceled')
  for (const other of live) {
    const { intentId } = other.state
    // A session that the journal did not know is paid or processing. Cancel the session or PaymentIntent that the
    // journal does know before `onPaid` runs. If that one turns out to be paid too, its payment is recorded first.
    if (!isOpen && !stripe.cancels.has(intentId)) return { kind: 'cancel', ref: toRef(other) }
    if (!stripe.intents.has(intentId)) return { kind: 'retrieve', ref: toRef(other) }
    if (stripe.intents.get(intentId)?.status === 'succeeded') return 'skip'
  }
  if (!isOpen) return undefined

  // Keep an open session that the journal did not know only if it is the order's latest, which happens after the
  // journal was lost. Otherwise expire the session.
  const slot = revisions.find(({ entry }) => entry.revision === found.revisionNumber)
  const isLatest = found.revisionNumber >= getNextNumber(situation) || isIn(slot, 'draft', 'overruled')
  if (isLatest && live.length === 0 && !found.isSettled) return stripe.found ? undefined : SEARCH
  const isExpiring = stripe.cancels.get(stray.id)?.isCurrent === true
  return isExpiring ? WAIT : { kind: 'cancel', ref: { intentId: stray.id, account: found.account } }
}

/**
 * Returns the revision in the state `open`, linked to this PaymentIntent or Checkout Session. The revision's terms
 * (amount, currency, customer and account) are replaced by those of `intent`.
 */
export function withIntent(revision: Revision, intent: Intent, account: string | undefined): Revision {
  const { entry } = revision
  const terms = intent.session ? undefined : toTerms(intent, account)
  const session = intent.session && { digest: intent.checkoutDigest, customer: intent.customer }
  const path = session ? SESSIONS_PATH : INTENTS_PATH
  const request = path === entry.request.path ? entry.request : { ...entry.request, path, body: null }
  // Set a new entry's `namedAtMs` to the session's creation time, because the daily limit of sessions counts by that
  // field. The field cannot change once the entry is stored.
  const namedAtMs = session && entry.version === 0 ? Math.min(entry.namedAtMs, intent.createdAtMs) : entry.namedAtMs
  // Drop the saved cards if the terms differ: `resume` may charge a card only at the price that its caller asked for.
  const isSame = terms !== undefined && hasTerms(revision, terms)
  return {
    ...revision,
    entry: { ...entry, request, namedAtMs },
    state: { kind: 'open', intentId: intent.id, phase: session ? 'awaiting-action' : 'unpaid' },
    terms,
    session,
    account,
    tries: isSame ? revision.tries : revision.tries.map((cardTry) => ({ ...cardTry, savedCard: undefined })),
    isNamed: intent.order !== '',
  }
}

export function toTerms({ amount, currency, customer }: Intent, account: string | undefined): Terms {
  return { amount, currency, ...(customer !== undefined && { customer }), ...(account !== undefined && { account }) }
}

export function hasTerms(revision: Revision, terms: Terms): boolean {
  return toCanonicalJson(revision.terms ?? null) === toCanonicalJson(terms)
}
