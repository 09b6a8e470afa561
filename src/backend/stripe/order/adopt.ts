/** Stores the intents and sessions that Stripe has for an order and the journal has not, and ends those that are too many. */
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

/** From the least to the most important. `idle`: it can be paid, but only by a confirm of ours. */
const STATUSES = ['canceled', 'idle', 'requires-action', 'processing', 'paid'] as const
type Status = (typeof STATUSES)[number]

/** The next step for what a webhook or a search has shown, if one is needed. */
export function adoptFound(situation: Situation): Step | undefined {
  const { revisions, request, stripe } = situation
  const candidates = [...(request.kind === 'webhook' ? [request.found] : []), ...(stripe.found ?? [])]
  // The most important one is stored first, so that a crash cannot leave only a lesser one on record. Of two open
  // sessions, the later one is the one that the customer may have.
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

/** What is known about a session, or about the intent of one, without another request. */
function resolve(candidate: FoundIntent, candidates: readonly FoundIntent[], situation: Situation): FoundIntent {
  const { intent, revisionNumber } = candidate
  const current = situation.stripe.intents.get(intent.id)
  if (current?.session) return { ...candidate, intent: current }
  // A revision ends, or gets a successor, only after its session was found to be dead.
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

/** A connected account can put any metadata on its own payments, so its webhook counts only for its own orders. */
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

/** Whether a revision has this intent or session as its open one or as its payment. */
export function isOnRecord(id: string, revisions: readonly Revision[]): boolean {
  return revisions.some(({ state }) =>
    state.kind === 'open'
      ? state.intentId === id
      : (state.kind === 'paid' || state.kind === 'fulfilled') && state.payment.id === id,
  )
}

/** Stores an intent or a session that the journal does not know, under the revision whose key it carries. */
function adopt({ intent: listed, account, revisionNumber }: FoundIntent, situation: Situation): Step | undefined {
  const { revisions, request, stripe } = situation
  const slot = revisions.find(({ entry }) => entry.revision === revisionNumber)
  const latest = revisions.at(-1)
  const isSettled = isIn(latest, 'closed') || findPaid(revisions) !== undefined
  const isOfSession = listed.checkoutDigest !== '' && !listed.session
  // The session of a canceled intent is listed by itself if it can still be paid.
  if (isOfSession && listed.status === 'canceled') return undefined
  const current = stripe.intents.get(listed.id) ?? (listed.status === 'canceled' ? listed : undefined)
  const status = classify(current ?? listed)
  const ref = { intentId: listed.id, account }
  // The retrieve returns the intent's session, which then takes its place.
  if (isOfSession && !current) return { kind: 'retrieve', ref }
  // It has no session after all. It is not ours to confirm or cancel, so only a payment counts.
  if (isOfSession && status !== 'paid') return undefined

  // The webhook of a create often overtakes its response, and a 500 can leave an intent behind that nobody will confirm.
  const isCreateEvent = request.kind === 'webhook' && !stripe.found && isIn(slot, 'draft')
  if (status === 'idle' && (isSettled || isCreateEvent || (slot && !isIn(slot, 'draft', 'overruled')))) return undefined
  // Once stored, an open intent is trusted to be the latest. But one that a 500 left behind may have a paid successor.
  if (status === 'idle' && !stripe.found) return SEARCH
  if (!current) return { kind: 'retrieve', ref }
  const strayStep = current.session && handleStray(current, { account, revisionNumber, isSettled }, situation)
  if (strayStep) return strayStep === 'skip' ? undefined : strayStep
  // An order that is paid or closed only takes note of a payment. Anything else must not stay payable.
  if (isSettled && status !== 'paid')
    return status === 'requires-action' && !stripe.cancels.has(listed.id) ? { kind: 'cancel', ref } : undefined

  const isSlotFree = isIn(slot, 'draft', 'overruled') || (status !== 'canceled' && isIn(slot, 'ended'))
  const isAfterLatest = revisionNumber >= getNextNumber(situation)
  if (status === 'canceled') {
    // It is recorded so that its key is never used again: Stripe may have forgotten the key, but not its successor's.
    if (!isSlotFree && !isAfterLatest) return undefined
    if (!stripe.found) return SEARCH
  }
  // A draft has to end first. Otherwise another process could create and confirm its intent beside the adopted one.
  if (isIn(latest, 'draft') && latest !== slot) return update(endRevision(latest, 'not-created'))

  // Two intents can carry one key if Stripe forgot the key in between. The second one is appended.
  const number = slot ? getNextNumber(situation) : revisionNumber
  const target = isSlotFree ? slot : createRevision(situation, number, { kind: 'draft' })
  const adopted = withIntent(target, current, account)
  // If the order's last payment is a debit that has failed, the shop may never have learned of it. It is stored as open,
  // and the next step makes `onFailed` due.
  const isLastFailure =
    current.session?.status === 'complete' && !stripe.found?.some((other) => other.revisionNumber > revisionNumber)
  return update(status === 'canceled' && !isLastFailure ? endRevision(adopted, 'canceled') : adopted)
}

/**
 * What has to happen before a session that no revision names is stored.
 *
 * @returns `skip`: not now. `undefined`: it can be stored
 */
function handleStray(
  stray: Intent,
  found: Omit<FoundIntent, 'intent'> & { readonly isSettled: boolean },
  situation: Situation,
): Step | 'skip' | undefined {
  const { revisions, stripe } = situation
  const status = classify(stray)
  // A free session took no money, so it is no second payment.
  if (status === 'paid' && stray.amount === 0 && findPaid(revisions)) return 'skip'
  if (status === 'canceled') return undefined
  const isOpen = status === 'requires-action'

  const live = revisions
    .filter((revision) => isIn(revision, 'open'))
    .filter(({ state }) => stripe.intents.get(state.intentId)?.status !== 'canceled')
  for (const other of live) {
    const { intentId } = other.state
    // The order's own page is expired before `onPaid` runs, and if it turns out to be paid, that payment comes first.
    if (!isOpen && !stripe.cancels.has(intentId)) return { kind: 'cancel', ref: toRef(other) }
    if (!stripe.intents.has(intentId)) return { kind: 'retrieve', ref: toRef(other) }
    if (stripe.intents.get(intentId)?.status === 'succeeded') return 'skip'
  }
  if (!isOpen) return undefined

  // An open session is kept only if it is the order's latest, as after a lost journal.
  const slot = revisions.find(({ entry }) => entry.revision === found.revisionNumber)
  const isLatest = found.revisionNumber >= getNextNumber(situation) || isIn(slot, 'draft', 'overruled')
  if (isLatest && live.length === 0 && !found.isSettled) return stripe.found ? undefined : SEARCH
  const isExpiring = stripe.cancels.get(stray.id)?.isCurrent === true
  return isExpiring ? WAIT : { kind: 'cancel', ref: { intentId: stray.id, account: found.account } }
}

/** The revision, open with this intent or session, whatever it was created for. */
export function withIntent(revision: Revision, intent: Intent, account: string | undefined): Revision {
  const { entry } = revision
  const terms = intent.session ? undefined : toTerms(intent, account)
  const session = intent.session && { digest: intent.checkoutDigest, customer: intent.customer }
  const path = session ? SESSIONS_PATH : INTENTS_PATH
  const request = path === entry.request.path ? entry.request : { ...entry.request, path, body: null }
  // The limit of sessions a day goes by this time. It cannot change once the entry is stored.
  const namedAtMs = session && entry.version === 0 ? Math.min(entry.namedAtMs, intent.createdAtMs) : entry.namedAtMs
  // The background may charge a saved card only at the price that its caller asked for.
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
