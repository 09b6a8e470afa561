/**
 * Cancels an open intent, or expires a session. Nothing may replace it, and no try on it may fail, until Stripe reports
 * that it can never be paid.
 */
import { describeOperation } from '../../../core/errors.ts'
import { hasVoucherOut, toAnswer } from '../intent.ts'
import { toRef, update, WAIT } from './situation.ts'
import type { Situation, Step } from './situation.ts'
import type { RevisionIn } from './state.ts'
import { finish } from './tries.ts'

/** The next step towards canceling the intent, or the answer if that is impossible. */
export function cancelIntent(revision: RevisionIn<'open'>, situation: Situation): Step {
  const { entry, state } = revision
  const attempt = situation.stripe.cancels.get(state.intentId)
  const intent = situation.stripe.intents.get(state.intentId)
  if (!attempt?.isCurrent) return { kind: 'cancel', ref: toRef(revision) }
  if (!intent) return { kind: 'retrieve', ref: toRef(revision) }
  if (toAnswer(intent).status === 'processing') return finish(situation, { status: 'processing' })
  // An OXXO or Boleto voucher cannot be canceled before it expires (https://docs.stripe.com/payments/oxxo/accept-a-payment).
  // Stripe may likewise refuse to expire a session whose customer is in 3-D Secure.
  // From here on it counts as processing, so it ends in `onPaid` or `onFailed`.
  if (attempt.rejections > 0 && hasVoucherOut(intent)) {
    if (state.phase === 'processing') return finish(situation, { status: 'processing' })
    return update({ ...revision, state: { ...state, phase: 'processing' }, tries: [] })
  }
  // The status may have changed between the cancel and the retrieve, so one rejection proves nothing.
  if (attempt.rejections < 2) return WAIT
  const error = `${describeOperation(entry)}: Stripe does not cancel ${state.intentId}. An intent of a Checkout Session ends only with its session.`
  return finish(situation, { status: 'refused', code: 'not-possible' }, error)
}
