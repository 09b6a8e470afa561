/**
 * Updates an order's revisions from Stripe's responses. Only a response from Stripe may change whether an order is
 * paid.
 */
import { describeOperation } from '../../../core/errors.ts'
import type { NewPayment } from '../answer.ts'
import { hasVoucherOut, NEW_CARD_NEEDED, toAnswer, toPayment } from '../intent.ts'
import type { Intent } from '../intent.ts'
import { withIntent } from './adopt.ts'
import { update } from './situation.ts'
import type { Situation, Step } from './situation.ts'
import { findPaid, isIn } from './state.ts'
import type { Phase, Revision, RevisionIn, Try } from './state.ts'
import { endRevision, hasLegacyTry, isAbandoned } from './tries.ts'

export function recordCreate({ revisions, stripe: { created } }: Situation): Step | undefined {
  const draft = revisions.find(({ entry, state }) => entry.key === created?.key && state.kind === 'draft')
  if (!created || !draft) return undefined
  const { result } = created
  const endWith = (change: (cardTry: Try) => Try): Step =>
    update(endRevision({ ...draft, tries: draft.tries.map(change) }, 'not-created'))
  // End the revision after any error. Stripe replays the error for a day, so the next create request needs a new key.
  switch (result.kind) {
    case 'created': {
      const phase = draft.session ? 'awaiting-action' : 'unpaid'
      return update({ ...draft, state: { kind: 'open', intentId: result.intentId, phase } })
    }
    case 'card-rejected': {
      const card = created.savedCard
      return endWith((cardTry) =>
        card && cardTry.savedCard === card ? { ...cardTry, declineCode: NEW_CARD_NEEDED } : cardTry,
      )
    }
    case 'rejected':
      return endWith((cardTry) => ({ ...cardTry, declineCode: 'not-possible' }))
    case 'failed':
      return endWith((cardTry) => cardTry)
    default:
      return undefined
  }
}

export function recordIntents(situation: Situation): Step | undefined {
  for (const revision of situation.revisions) {
    if (!isIn(revision, 'open')) continue
    const intent = situation.stripe.intents.get(revision.state.intentId)
    const step = intent && recordIntent(revision, intent, situation)
    if (step) return step
  }
  return undefined
}

function recordIntent(revision: RevisionIn<'open'>, intent: Intent, situation: Situation): Step | undefined {
  const { state, tries, failures } = revision
  const { status } = toAnswer(intent)
  const withFailure = [...failures, intent.declineCode ?? 'not-paid']
  const inPhase = (phase: Phase, changes?: Partial<Revision>): Step | undefined =>
    phase === state.phase ? undefined : update({ ...revision, ...changes, state: { ...state, phase } })

  // If the retrieve returned a Checkout Session, store the session. The revision may hold the ID of the session's
  // PaymentIntent instead, if billonce 0.2.0 or earlier restored it after the journal was lost.
  if (intent.id !== state.intentId) return update(withIntent(revision, intent, revision.account))
  if (status === 'paid') return recordPayment(revision, toPayment(intent), situation)
  if (intent.status === 'canceled') {
    // If the payment was processing, its caller has not been told of the failure. So `onFailed` is due, unless the
    // merchant is canceling the order. A bank debit in Checkout can also begin and fail between two polls. Then only
    // the session's status `complete` shows that a payment was made and has failed.
    const hasFailed =
      (state.phase === 'processing' && situation.request.kind !== 'cancel') || intent.session?.status === 'complete'
    const withCode = (cardTry: Try): Try =>
      cardTry.isSent && isAbandoned(cardTry, situation)
        ? { ...cardTry, declineCode: cardTry.declineCode ?? intent.declineCode }
        : cardTry
    const next = { ...revision, tries: tries.map(withCode), failures: hasFailed ? withFailure : failures }
    return update(endRevision(next, 'canceled'))
  }
  // Drop the pending attempts: the processing payment ends in `onPaid` or `onFailed`, which covers all of them.
  if (status === 'processing') return inPhase('processing', { tries: [] })
  if (status === 'requires-action')
    return state.phase === 'processing' && hasVoucherOut(intent) ? undefined : inPhase('awaiting-action')
  if (state.phase !== 'processing') return inPhase('unpaid')
  // Do not record a failure while billonce 0.2.0 or earlier holds the lease. Those versions mark a saved-card attempt
  // as processing before they confirm it.
  if (hasLegacyTry(revision, situation.nowMs)) return undefined
  return inPhase('unpaid', {
    failures: withFailure,
    tries: tries.filter((cardTry) => !isAbandoned(cardTry, situation)),
  })
}

/** Records a payment. Pending attempts and due `onFailed` calls are dropped, because the order is now paid. */
export function recordPayment(revision: Revision, payment: NewPayment, situation: Situation): Step {
  const settled = { ...revision, tries: [], failures: [] }
  const earlier = findPaid(situation.revisions.filter((other) => other !== revision))
  if (!earlier) return update({ ...settled, state: { kind: 'paid', payment }, lease: situation.callbackLease })
  // This is a second payment. Running `onPaid` again would ship the order twice, so report an error for support.
  const error = `${describeOperation(revision.entry)} was paid twice, by ${earlier.payment.id} and ${payment.id}. onPaid runs only for the first. Refund one of them in Stripe's Dashboard.`
  return {
    kind: 'update',
    revision: { ...settled, state: { kind: 'fulfilled', payment }, isSecondPayment: true },
    error,
  }
}
