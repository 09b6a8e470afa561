/** The advice for the orders, refunds and renewals of `stripePayments`, which only the backend sends. */
import type { EntryAlert } from 'billonce/admin'
import { isWaitingGrantEntry } from '../../addons/stripe/renewals/waiting-grant-state.ts'
import { formatIsoTime } from '../output/format.ts'
import type { Advice, Choice } from '../explain/advice.ts'
import { DO_NOT_CHARGE, DONE } from '../explain/write.ts'

/** The alerts that no ordinary write has. */
export type StripeAlertReason = 'payment-failed' | 'refund-failed'

type AdviceByReason = Readonly<Partial<Record<EntryAlert['reason'], Advice>>>

export const DO_NOT_REFUND = 'Do not refund in another way.'
const RESUME_IF_ENDED: Choice = ['If it has ended, run payments.start() or payments.resume() in your backend']
const OTHERWISE_RESUME: Choice = [
  'Otherwise, fix any error that onError reports, and run payments.start() or payments.resume() in your backend',
]

const FOR_ORDERS: AdviceByReason = {
  contradicted: {
    summary: 'Stripe has a payment that did not pay this order.',
    checks: ['If it is not owed, refund it, unless it is already refunded.'],
    choices: [DONE],
  },
  unknown: {
    summary: 'The order may be paid.',
    warning: DO_NOT_CHARGE,
    checks: ['Call payments.find() in your backend, which asks Stripe.'],
    choices: [['If the alert stays', 'acknowledge']],
  },
  undelivered: {
    summary: 'A payment has no result yet, and may still pay the order.',
    warning: 'Do not charge in another way until the order is closed.',
    checks: ['Check that it is still owed before you fix the cause. After the fix, your backend finishes the payment.'],
    choices: [
      [
        'If it is no longer owed or can never end, close the order. This command needs STRIPE_SECRET_KEY',
        'close-order',
      ],
      OTHERWISE_RESUME,
    ],
  },
  'still-processing': {
    summary: 'Stripe accepted the payment three weeks ago.',
    warning: DO_NOT_CHARGE,
    checks: ['Check its status in the Stripe Dashboard, and check that your webhooks work.'],
    choices: [
      RESUME_IF_ENDED,
      ['If it can never end, close the order. This command needs STRIPE_SECRET_KEY', 'close-order'],
    ],
  },
}

const FOR_REFUNDS: AdviceByReason = {
  'refund-failed': {
    summary: 'The customer did not get this refund.',
    checks: [
      'Check in the Stripe Dashboard whether a later refund has replaced it.',
      'If not, call payments.refund() with a new id, or return the money in another way.',
    ],
    choices: [DONE],
  },
  unknown: {
    summary: 'Stripe may still make this refund, even if its Dashboard does not list it.',
    warning: DO_NOT_REFUND,
    checks: ["Ask Stripe's support about the request with this idempotency key."],
    choices: [
      ['If Stripe has made it, run payments.start() or payments.resume() in your backend'],
      ['If support confirms that it will never be made', 'not-applied'],
    ],
  },
  undelivered: {
    summary: 'The refund or dispute has no result yet.',
    warning: DO_NOT_REFUND,
    choices: [
      [
        'To finish it, fix any error that onError reports, and run payments.start() or payments.resume() in your backend',
      ],
    ],
  },
  'still-processing': {
    summary: 'Stripe accepted the refund three weeks ago, and may still pay it out.',
    warning: DO_NOT_REFUND,
    checks: ['Check its status in the Stripe Dashboard, and check that your webhooks work.'],
    choices: [RESUME_IF_ENDED, ["If Stripe's support says that it only needs more time", 'acknowledge']],
  },
}

const REFUNDED_BEFORE_ON_PAID: Advice = {
  summary: 'The payment was fully refunded before onPaid had succeeded, so onPaid is skipped.',
  checks: [
    'Check in the Stripe Dashboard that the refund has not failed, and whether the order has another payment.',
    'Check in your own data whether the order has shipped all the same, as when onPaid failed halfway or the journal was lost. If so, take back what it has handed out.',
  ],
  choices: [
    ['If the customer is still owed the goods, fulfill the order by hand. Then acknowledge the alert', 'acknowledge'],
    [
      'Otherwise, close the order in your own data, and release its stock. To buy again, the customer needs a new order ID. Then acknowledge the alert',
      'acknowledge',
    ],
  ],
}

export function adviseOnOrder(alert: EntryAlert): Advice | undefined {
  const { reason, detail } = alert
  if (reason === 'payment-failed') return adviseOnFailedPayment(alert)
  if (reason === 'contradicted' && detail.startsWith('refunded ')) return REFUNDED_BEFORE_ON_PAID
  return FOR_ORDERS[reason] ?? adviseOnCallback(alert)
}

export function adviseOnRefund(alert: EntryAlert): Advice | undefined {
  return FOR_REFUNDS[alert.reason] ?? adviseOnCallback(alert)
}

export function adviseOnRenewal(alert: EntryAlert): Advice | undefined {
  if (isWaitingGrantEntry(alert))
    return {
      summary: 'A customer has paid for a price that grants.prices lacks.',
      warning: 'Do not grant the credits yourself, because billonce also grants them once you add the price.',
      choices: [
        ['If the price was given as price_data, and no credits are owed', 'acknowledge'],
        [
          'Otherwise, add the price to grants.prices, with 0 if it buys no credits. Then fix any error that onError reports, and run payments.start() or payments.resume() in your backend',
        ],
      ],
    }
  if (alert.reason !== 'undelivered') return adviseOnCallback(alert)

  if (alert.detail === 'lost-events') {
    const since = `new Date('${formatIsoTime(alert.sinceMs)}')`
    return {
      summary: 'Stripe has dropped events before they were read.',
      choices: [
        [
          `To catch up, call\npayments.restore({ since: ${since} })\nin your backend, on a payments object that has your callbacks`,
        ],
      ],
    }
  }
  return {
    summary: 'Renewals or refunds could not be read from Stripe.',
    choices: [['If you no longer need them', 'acknowledge'], OTHERWISE_RESUME],
  }
}

/** A client's handler raises `callback-due` too, and has its own advice. */
function adviseOnCallback({ reason, detail }: EntryAlert): Advice | undefined {
  return reason === 'callback-due' && detail !== 'onSettled' && detail !== 'no-handler' ? DUE_CALLBACK : undefined
}

function adviseOnFailedPayment({ detail }: EntryAlert): Advice {
  if (detail.startsWith('sub_'))
    return {
      summary: 'The first payment failed, but the subscription is still active.',
      choices: [
        ['To let the customer sign up again, cancel the subscription in the Stripe Dashboard'],
        ['To keep the subscription, close the order. This command needs STRIPE_SECRET_KEY', 'close-order'],
      ],
    }

  // After an acknowledgment, a job or the customer could still pay the order.
  return {
    summary: 'No caller saw the payment fail, and no process has an onFailed callback.',
    choices: [
      [
        'If it is no longer owed, or you will bill it in another way, close the order. This command needs STRIPE_SECRET_KEY',
        'close-order',
      ],
      ['Otherwise, ask the customer to pay the same order again'],
    ],
  }
}

export const DUE_CALLBACK: Advice = {
  summary: 'A callback, such as onPaid, has not succeeded yet.',
  warning: 'Do not do its work yourself, because it runs again.',
  choices: [
    [
      'If it stays due, fix any error that onError reports, and run payments.start() or payments.resume() in your backend',
    ],
  ],
}
