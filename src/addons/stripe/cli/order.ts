/** Explains the state of a Stripe order, from the journal or from the live payment intent. Changes nothing. */
import type { JournalEntry } from 'billonce/extend'
import { decodeRevision, FREE_PAYMENT_ID, isOrderEntry } from '../order/state.ts'
import { CliError, EXIT, usageError } from '../../../cli/errors.ts'
import { escapeControls } from '../../../cli/output/format.ts'
import type { Advice } from '../../../cli/explain/advice.ts'
import { DUE_CALLBACK } from './alerts.ts'
import { DO_NOT_CHARGE } from '../../../cli/explain/write.ts'

/** A payment intent's status, as just fetched from Stripe. */
export interface LiveIntent {
  readonly status: string
  /** The step that the customer has to take, or why the last card was declined. */
  readonly detail: string | null
}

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

/** Whether the order can get another payment after this entry is canceled or has ended. */
export function isLeftPayable(entry: JournalEntry): boolean {
  return entry.state === 'pending' || decodeRevision(entry).state.kind === 'ended'
}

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

/**
 * Fetches an order's payment intent or Checkout Session from Stripe, with the key in `STRIPE_SECRET_KEY`. Returns
 * `undefined` if the journal has neither for the order.
 */
export async function fetchIntentStatus(
  entry: JournalEntry,
  baseUrl = 'https://api.stripe.com/',
): Promise<LiveIntent | undefined> {
  if (!isOrderEntry(entry)) throw usageError('--ask-stripe is for orders of stripePayments, and this entry is not one.')

  const { state } = decodeRevision(entry)
  const id = (state.kind === 'open' ? state.intentId : 'payment' in state && state.payment?.id) || ''
  if (!/^(?:pi|cs)_\w+$/.test(id)) return undefined

  const object = await fetchObject(entry, baseUrl, id)
  if (id.startsWith('pi_')) return toLiveIntent(object)
  if (object.payment_status !== 'unpaid' && object.status === 'complete') return { status: 'succeeded', detail: null }
  if (object.subscription) return { status: 'subscribed', detail: null }

  const intent = object.payment_intent
    ? toLiveIntent(await fetchObject(entry, baseUrl, object.payment_intent))
    : undefined
  if (intent && intent.status !== 'requires_payment_method' && intent.status !== 'canceled') return intent

  const unproven = object.status === 'open' ? null : 'unless 3-D Secure is still running; payments.find() checks that'
  return { status: object.status === 'open' ? 'open' : 'expired', detail: intent ? intent.detail : unproven }
}

/** The fields of a payment intent or a Checkout Session that are shown. */
interface StripeObject {
  readonly id?: string
  readonly status: string
  readonly payment_status?: string
  readonly payment_intent?: string | null
  readonly subscription?: string | null
  readonly next_action?: { readonly type?: string } | null
  readonly last_payment_error?: { readonly code?: string; readonly decline_code?: string } | null
}

function toLiveIntent({ status, next_action: action, last_payment_error: error }: StripeObject): LiveIntent {
  return { status, detail: action?.type ?? error?.decline_code ?? error?.code ?? null }
}

async function fetchObject(entry: JournalEntry, baseUrl: string, id: string): Promise<StripeObject> {
  const key = process.env['STRIPE_SECRET_KEY']?.trim() ?? ''
  if (!/^(?:[rs]k|rkcs)_\w+$/.test(key))
    throw usageError('--ask-stripe needs STRIPE_SECRET_KEY: a key that may read payment intents, rk_… or sk_….')
  const path = id.startsWith('cs_') ? 'checkout/sessions' : 'payment_intents'
  const response = await fetch(`${baseUrl}v1/${path}/${encodeURIComponent(id)}`, {
    headers: { ...entry.request.headers, authorization: `Bearer ${key}` },
    redirect: 'manual',
    signal: AbortSignal.timeout(10_000),
  }).catch(() => undefined)
  const object = Object(await response?.json().catch(() => undefined)) as StripeObject
  if (object.id === id) return object
  const why = response
    ? `responded with ${response.status}. Check the account and mode of STRIPE_SECRET_KEY`
    : 'did not respond'
  throw new CliError(EXIT.attention, 'ERR_NO_ANSWER', `Stripe ${why}. The order may or may not be paid.`)
}
