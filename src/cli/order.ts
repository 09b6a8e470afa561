/** Explains an order at Stripe to support: by Stripe's last word in the journal, or by its word now. Changes nothing. */
import type { JournalEntry } from 'billonce/extend'
import { CliError, EXIT, usageError } from './failure.ts'
import { harmless } from './text.ts'
import { receiptIdOf } from './view.ts'

/** An order at Stripe. Its backend settles it; evidence is only noted. */
export const isOrder = ({ kind }: JournalEntry): boolean => kind === 'stripe-payment'

/** The present state of a payment intent. */
export interface AtStripe {
  readonly status: string
  /** The step that the customer has to take, or why the last card was declined. */
  readonly detail: string | null
}

export interface OrderWords {
  readonly meaning: string
  readonly nextStep: string
}

const CANCEL = 'Before you take the money in another way, call payments.cancel() in your backend.'
const UNPAID = `The customer can pay in your page. ${CANCEL}`
const BACKEND = 'start() or resume() of your backend'

/** By the status of the intent (docs.stripe.com/payments/paymentintents/lifecycle). */
const WORDS: ReadonlyMap<string, readonly [string, string]> = new Map([
  ['succeeded', ['it is paid', `onPaid has not finished. The next ${BACKEND} calls it; onError hears if it fails.`]],
  ['processing', ['the bank is working on it, which can take days', 'Wait. Do not take the money in another way.']],
  ['requires_action', ['it waits for the customer', `Let the customer finish, or pay with another card. ${CANCEL}`]],
  ['requires_confirmation', ['the saved card was not charged', `Run the job again. ${CANCEL}`]],
  ['requires_payment_method', ['it is not paid', UNPAID]],
  ['failed', ['the payment has failed', `The next ${BACKEND} calls onFailed. ${UNPAID}`]],
  ['canceled', ['this payment intent is canceled, and charged nothing', UNPAID]],
])

export function orderWordsOf(entry: JournalEntry, now?: AtStripe): OrderWords {
  const said = (who: string, status: string, detail?: string | null): OrderWords => {
    const [meaning, nextStep] = WORDS.get(status) ?? [`its status is ${status}`, 'Look at it in the Dashboard.']
    const isDone = status === 'succeeded' && entry.state === 'succeeded'
    return {
      meaning: harmless(`${who}: ${meaning}${detail ? ` (${detail})` : ''}.`),
      nextStep: isDone ? 'Nothing.' : nextStep,
    }
  }
  if (now) return said('Stripe says now', now.status, now.detail)
  if (receiptIdOf(entry) === 'free') return said('The order costs nothing', 'succeeded')
  // Version 0.1.0 let a person's evidence end an order. Only such a receipt repeats its id.
  if (entry.state === 'succeeded')
    return said('id' in entry.receipt.reply ? 'Evidence said' : 'Stripe said', 'succeeded')
  if (entry.state === 'accepted') {
    const { status = '' } = entry.receipt
    if (status !== 'requires_payment_method') return said('Stripe said', status)
    return {
      meaning: 'Stripe has reported no payment so far: a card was declined, or the customer has not finished.',
      nextStep: `For Stripe's word now, run billonce show with --ask-stripe, or call payments.find(). ${UNPAID}`,
    }
  }
  if (entry.state === 'canceled' && entry.expected['amount'] === undefined)
    return { meaning: 'The shop has closed the order. Nobody can pay it.', nextStep: 'Nothing.' }
  if (entry.state === 'rejected' && entry.rejection.code === 'canceled') return said('Stripe said', 'canceled')
  return {
    meaning: 'No payment intent is on record.',
    nextStep: `For Stripe's word now, call payments.find(). ${UNPAID}`,
  }
}

/**
 * Reads the intent of an order at Stripe, with the key in `STRIPE_SECRET_KEY`.
 *
 * @returns `undefined` if no intent is on record
 */
export async function askStripe(
  entry: JournalEntry,
  baseUrl = 'https://api.stripe.com/',
): Promise<AtStripe | undefined> {
  if (!isOrder(entry)) throw usageError('--ask-stripe is for orders of stripePayments, and this entry is none.')
  const id = receiptIdOf(entry) ?? ''
  if (!/^pi_\w+$/.test(id)) return undefined
  const key = process.env['STRIPE_SECRET_KEY']?.trim() ?? ''
  if (!/^[rs]k_\w+$/.test(key))
    throw usageError('--ask-stripe needs STRIPE_SECRET_KEY: a key that may read payment intents, rk_… or sk_….')
  const response = await fetch(`${baseUrl}v1/payment_intents/${id}`, {
    headers: { ...entry.request.headers, authorization: `Bearer ${key}` },
    redirect: 'manual',
    signal: AbortSignal.timeout(10_000),
  }).catch(() => undefined)
  const intent = Object(await response?.json().catch(() => undefined)) as {
    readonly id?: string
    readonly status: string
    readonly next_action?: { readonly type?: string } | null
    readonly last_payment_error?: { readonly code?: string; readonly decline_code?: string } | null
  }
  if (intent.id !== id) {
    const why = response
      ? `answered ${response.status}. Check the account and mode of STRIPE_SECRET_KEY`
      : 'did not answer'
    throw new CliError(EXIT.attention, 'ERR_NO_ANSWER', `Stripe ${why}. The order may be paid or not.`)
  }
  const { status, next_action: action, last_payment_error: error } = intent
  return { status, detail: action?.type ?? error?.decline_code ?? error?.code ?? null }
}
