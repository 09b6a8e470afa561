/**
 * Decides what a caller gets for an order that is already paid. The status is `paid`, unless the payment was made for
 * an earlier order with the same ID.
 */
import { describeOperation } from '../../../core/errors.ts'
import type { Answer } from '../answer.ts'
import { toTerms } from './new-revision.ts'
import type { Situation, Step } from './situation.ts'
import { digest, isIn, listPaid } from './state.ts'
import type { PaidRevision } from './state.ts'
import { finish } from './tries.ts'

const OTHER_PAYMENT: Answer = { status: 'refused', code: 'other-payment' }
const REUSED_ID_ADVICE = 'Nothing was charged again. If the order ID was reused, give the new order another ID.'

/**
 * Returns `paid` if the stored payment plausibly belongs to this order, and `other-payment` if it came from another
 * customer or covers less than half the price. Order IDs may be reused after the merchant moves to a new database.
 */
export function answerPaid(situation: Situation, first: PaidRevision): Step {
  const { request } = situation
  const chosen = request.kind === 'find' && !request.order ? chooseUnrefunded(situation, first) : first
  if ('kind' in chosen) return chosen

  const { revision } = chosen
  const { id, amount, currency } = chosen.payment
  if (request.kind === 'checkout' && request.checkout.isSubscription !== (revision.session?.isSubscription ?? false)) {
    const error = `${describeOperation(revision.entry)} was paid in another mode, with ${id}. ${REUSED_ID_ADVICE}`
    return finish(situation, OTHER_PAYMENT, error)
  }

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

  const [was, is] = [paid, asked].map((price) =>
    `${price.amount ?? 'an unknown amount'} ${price.currency ?? ''}`.trim(),
  )
  const difference = isOtherCustomer ? 'belongs to another customer' : `costs ${is}`
  const error = `${describeOperation(revision.entry)}: ${was} (in minor units) was paid by ${payment.id}, but the order now ${difference}. ${REUSED_ID_ADVICE}`
  return finish(situation, OTHER_PAYMENT, error)
}

/**
 * The payment of an order that was paid more than once is the earliest that is not fully refunded, because support may
 * have refunded either. If all are refunded, it is the first.
 */
function chooseUnrefunded({ revisions, request, stripe }: Situation, first: PaidRevision): PaidRevision | Step {
  const recordedAtMs = ({ revision: { entry } }: PaidRevision): number =>
    'settledAtMs' in entry ? entry.settledAtMs : entry.highestWallMs
  const others = listPaid(revisions).filter(({ payment }) => payment.id !== first.payment.id)
  if (others.length === 0 || stripe.isSecretKeyRejected) return first

  for (const paid of [first, ...others.sort((a, b) => recordedAtMs(a) - recordedAtMs(b))]) {
    const { id } = paid.payment
    if (!id.startsWith('pi_')) continue

    const ref = { intentId: id, account: paid.revision.account ?? request.account }
    const refunded = stripe.refunded.get(id)
    if (refunded === undefined) return { kind: 'list-refunds', ref }

    const amount = paid.payment.amount ?? stripe.intents.get(id)?.amount
    if (refunded > 0 && amount === undefined) return { kind: 'retrieve', ref }
    if (refunded < (amount ?? Infinity)) return paid
  }

  return first
}
