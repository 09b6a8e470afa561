/** Explains the state of a Stripe order, from the journal or from the live payment intent. Changes nothing. */
import type { JournalEntry } from 'billonce/extend'
import { decodeRevision, findRefundedPaymentId, FREE_PAYMENT_ID, findPaid } from '../../addons/stripe/order/state.ts'
import { escapeControls } from '../output/format.ts'
import type { Advice } from '../explain/advice.ts'
import { DUE_CALLBACK } from './alerts.ts'
import type { LiveIntent } from './live-intent.ts'
import { DO_NOT_CHARGE } from '../explain/write.ts'

export { ORDER_KIND } from '../../addons/stripe/entry.ts'

interface Explanation {
  readonly meaning: string
  /** Missing if there is nothing to do, or if this state has an alert, whose advice applies. */
  readonly advice?: Advice | undefined
}

const UNPAID: Advice = {
  summary: 'The customer can pay on your checkout page.',
  warning: 'Before you collect the payment in another way, call payments.cancel() in your backend.',
}

/** The meaning and advice for each status (https://docs.stripe.com/payments/paymentintents/lifecycle). */
const BY_INTENT_STATUS: ReadonlyMap<string, readonly [string, Advice]> = new Map([
  ['succeeded', ['it is paid', DUE_CALLBACK]],
  ['processing', ['the bank is processing it, which can take days', { summary: 'Wait.', warning: DO_NOT_CHARGE }]],
  [
    'requires_action',
    ['it is waiting for the customer', { ...UNPAID, summary: 'Let the customer finish, or pay with another card.' }],
  ],
  [
    'requires_confirmation',
    ['the saved card was not charged', { ...UNPAID, summary: 'If it is still owed, run the job again.' }],
  ],
  ['requires_payment_method', ['it is not paid', UNPAID]],
  ['canceled', ['this payment intent is canceled, and charged nothing', UNPAID]],
  // These are Checkout Session statuses. They are used when the session has no payment intent.
  [
    'open',
    [
      'its Checkout Session is open and not paid',
      { ...UNPAID, summary: "The customer can still pay on Stripe's page." },
    ],
  ],
  [
    'subscribed',
    [
      'its subscription has started, but the first invoice is not paid',
      {
        summary: 'Call payments.find() to see whether the payment is pending or has failed.',
        warning: 'Do not start another subscription.',
      },
    ],
  ],
  ['expired', ['this Checkout Session has ended without a payment', UNPAID]],
])

export function explainOrder(entry: JournalEntry, live?: LiveIntent): Explanation {
  const { state, session, tries, failures, expiry, subscriptionId } = decodeRevision(entry)

  const describe = (source: string, status: string, detail?: string | null): Explanation => {
    const [meaning, advice] = BY_INTENT_STATUS.get(status) ?? [
      `its status is ${status}`,
      { summary: 'Check it in the Stripe Dashboard.' },
    ]
    const isDone = status === 'succeeded' && (state.kind === 'fulfilled' || state.kind === 'overruled')
    return {
      meaning: escapeControls(`${source}: ${meaning}${detail ? ` (${detail})` : ''}.`),
      advice: isDone ? undefined : advice,
    }
  }

  // Stripe's status stays `succeeded` after a refund, so `live` adds nothing.
  if (findRefundedPaymentId(entry) !== undefined)
    return { meaning: 'It was paid, and fully refunded before onPaid had succeeded.' }
  if (live) return describe('Stripe says now', live.status, live.detail)
  if ('payment' in state && state.payment) {
    const source = state.kind === 'overruled' ? 'Evidence said' : 'Stripe said'
    return describe(state.payment.id === FREE_PAYMENT_ID ? 'The order costs nothing' : source, 'succeeded')
  }

  if (state.kind === 'closed') return { meaning: 'The shop has closed the order. It can no longer be paid.' }
  if (state.kind === 'open' && subscriptionId !== undefined)
    return {
      meaning: escapeControls(`The first payment has failed, but the subscription ${subscriptionId} is still active.`),
    }
  if (expiry) return { meaning: 'Its Checkout Session has expired unpaid.' }

  if (state.kind === 'open' && state.phase === 'processing') return describe('Stripe said', 'processing')
  if (state.kind === 'open' && state.phase === 'awaiting-action')
    return describe('Stripe said', session ? 'open' : 'requires_action')
  if (tries.length > 0) return { meaning: 'A payment attempt is running, or its caller got no result.' }
  if (failures.length > 0 || entry.notes?.unseen) return { meaning: 'The payment has failed.' }

  if (state.kind === 'open') {
    return {
      meaning: 'Stripe has reported no payment so far: a card was declined, or the customer has not finished.',
      advice: {
        ...UNPAID,
        checks: ['For the current status, run billonce show with --ask-stripe, or call payments.find().'],
      },
    }
  }
  if (state.kind === 'ended' && state.reason === 'canceled')
    return describe('Stripe said', session ? 'expired' : 'canceled')
  return {
    meaning: 'No payment intent is on record.',
    advice: { ...UNPAID, checks: ['For the current status, call payments.find().'] },
  }
}

/** Finds the revision that has paid. An order counts as paid even while `onPaid` is still due. */
export function findPaidRevision(revisions: readonly JournalEntry[]): JournalEntry | undefined {
  return findPaid(revisions.map(decodeRevision))?.revision.entry
}

/** Returns the ID of a Stripe payment that refers to this order, but does not count as the order's payment. */
export function findUnexpectedPayment({ contradiction }: JournalEntry): string | undefined {
  return contradiction?.receipt?.status === 'unexpected' ? contradiction.receipt.id : undefined
}

export function explainUnexpectedPayment(entry: JournalEntry): string | undefined {
  const id = findUnexpectedPayment(entry)
  if (!id) return undefined

  return id === findRefundedPaymentId(entry)
    ? `The payment ${escapeControls(id)} is fully refunded, so onPaid is skipped.`
    : `Stripe has a payment, ${escapeControls(id)}, that did not pay this order: the order was paid already, or the money went to another account.`
}
