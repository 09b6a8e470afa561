/**
 * Decides what a caller gets for an order that is already paid. The status is `paid`, unless the payment was made for
 * an earlier order with the same ID.
 */
import { describeOperation } from '../../../core/errors.ts'
import { toCanonicalJson } from '../../../core/model/canonical-json.ts'
import type { Answer, Payment } from '../answer.ts'
import { toTerms } from './adopt.ts'
import type { Situation, Step } from './situation.ts'
import { digest, isIn } from './state.ts'
import type { Revision } from './state.ts'
import { finish } from './tries.ts'

const OTHER_PAYMENT: Answer = { status: 'refused', code: 'other-payment' }
const REUSED_ID_ADVICE = 'Was this order number used before? Nothing was charged again. Give the new order another ID.'

/**
 * Returns `paid` if the stored payment plausibly belongs to this order, and `other-payment` if it came from another
 * customer or covers less than half the price. Order IDs may be reused after the merchant moves to a new database.
 */
export function answerPaid(situation: Situation, revision: Revision, { id, amount, currency }: Payment): Step {
  const { request } = situation
  // Leave out the Checkout Session's details. Only `onPaid` gets them, because they are not kept after it has run.
  const payment = { id, amount, currency }
  const asked = request.order?.terms
  if (request.kind === 'checkout' || revision.session) {
    // Compare only the customers. A session's total is unknown in advance, and a low amount may just be a discount.
    const askedCustomer = request.kind === 'checkout' ? request.checkout.customer : asked?.customer
    const { customer } = revision.session ?? revision.terms ?? {}
    const paidDigest = customer === undefined ? revision.entry.fingerprint['customer'] : digest(customer)
    if (!askedCustomer || !paidDigest || paidDigest === digest(askedCustomer))
      return finish(situation, { status: 'paid', payment })
    const error = `${describeOperation(revision.entry)} was paid by another customer, with ${id}. ${REUSED_ID_ADVICE}`
    return finish(situation, OTHER_PAYMENT, error)
  }
  if (!asked || isIn(revision, 'overruled')) return finish(situation, { status: 'paid', payment })
  let paid = { ...revision.terms, amount: payment.amount, currency: payment.currency }
  if (payment.amount === undefined && payment.id.startsWith('pi_')) {
    // Pruning has removed the amount from the entry, so fetch the payment from Stripe.
    const intent = situation.stripe.intents.get(payment.id)
    if (!intent) return { kind: 'retrieve', ref: { intentId: payment.id, account: asked.account } }
    paid = toTerms(intent, undefined)
  }
  // Compare customers only if both are known, because a guest may have signed in after paying.
  const isOtherCustomer = paid.customer && asked.customer && paid.customer !== asked.customer
  const isComparable = paid.currency === asked.currency || paid.amount === 0
  if (!isOtherCustomer && !(isComparable && Number(paid.amount) * 2 < asked.amount))
    return finish(situation, { status: 'paid', payment })
  const [was, is] = [paid, asked].map(({ amount = null, currency = null }) => toCanonicalJson([amount, currency]))
  const error = `${describeOperation(revision.entry)}: ${was} was paid by ${payment.id}, and ${is} is asked for. ${REUSED_ID_ADVICE}`
  return finish(situation, OTHER_PAYMENT, error)
}
