/** Asks Stripe for the status of an order. Changes nothing. */
import type { JournalEntry } from 'billonce/extend'
import { CliError, EXIT, usageError } from '../errors.ts'
import { decodeRevision } from '../../addons/stripe/order/state.ts'

/** A payment intent's status, as just fetched from Stripe. */
export interface LiveIntent {
  readonly status: string
  /** The step that the customer has to take, or why the last card was declined. */
  readonly detail: string | null
}

/**
 * Fetches an order's payment intent or Checkout Session from Stripe, with the key in `STRIPE_SECRET_KEY`. Returns
 * `undefined` if the journal has neither for the order.
 */
export async function fetchIntentStatus(
  entry: JournalEntry,
  baseUrl = 'https://api.stripe.com/',
): Promise<LiveIntent | undefined> {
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
