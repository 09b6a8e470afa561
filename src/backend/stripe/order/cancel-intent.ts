/**
 * Cancels an open PaymentIntent, or expires a Checkout Session. Until Stripe reports that the PaymentIntent or session
 * can never be paid, we must not create a replacement, or report a payment attempt as failed.
 */
import { describeOperation } from '../../../core/errors.ts'
import { hasVoucherOut, toAnswer } from '../intent.ts'
import { toRef, update, WAIT } from './situation.ts'
import type { Situation, Step } from './situation.ts'
import type { RevisionIn } from './state.ts'
import { finish } from './tries.ts'

/** The next step towards canceling the PaymentIntent, or the caller's answer if it cannot be canceled. */
export function cancelIntent(revision: RevisionIn<'open'>, situation: Situation): Step {
  const { entry, state } = revision
  const attempt = situation.stripe.cancels.get(state.intentId)
  const intent = situation.stripe.intents.get(state.intentId)
  if (!attempt?.isCurrent) return { kind: 'cancel', ref: toRef(revision) }
  if (!intent) return { kind: 'retrieve', ref: toRef(revision) }
  if (toAnswer(intent).status === 'processing') return finish(situation, { status: 'processing' })
  // An OXXO or Boleto voucher cannot be canceled before it expires
  // (https://docs.stripe.com/payments/oxxo/accept-a-payment). Stripe may likewise reject expiring a Checkout Session
  // whose customer is in 3-D Secure. Treat such a payment as processing, so that it ends in `onPaid` or `onFailed`.
  if (attempt.rejections > 0 && hasVoucherOut(intent)) {
    if (state.phase === 'processing') return finish(situation, { status: 'processing' })
    return update({ ...revision, state: { ...state, phase: 'processing' }, tries: [] })
  }
  // Retry once after a rejected cancel request: the status may have changed between the cancel and the retrieve.
  if (attempt.rejections < 2) return WAIT
  const error = `${describeOperation(entry)}: Stripe does not cancel ${state.intentId}. An intent of a Checkout Session ends only with its session.`
  return finish(situation, { status: 'refused', code: 'not-possible' }, error)
}
