/**
 * The payment intent lifecycle, as pure functions. Each takes a payment and returns the updated payment and the events
 * to emit. Requests, clocks and the ledger are handled elsewhere.
 *
 * @see https://docs.stripe.com/payments/paymentintents/lifecycle
 */
import type { Card, Decline } from './cards.ts'
import { getMethod, METHODS, type MethodType } from './methods.ts'
import { checkMultiple } from '../money.ts'
import { ApiError, invalid } from '../errors.ts'
import { withRequiredFields } from '../required-fields.ts'

export type IntentStatus =
  | 'requires_payment_method'
  | 'requires_confirmation'
  | 'requires_action'
  | 'processing'
  | 'requires_capture'
  | 'succeeded'
  | 'canceled'

/** Options for one payment method type. They override those of the intent. */
export interface MethodOptions {
  readonly capture_method?: string
  readonly setup_future_usage?: string
}

/** A payment intent as Stripe sends it. */
export interface Intent {
  readonly id: string
  readonly object: 'payment_intent'
  readonly allowed_payment_method_types: readonly string[] | null
  /** In the smallest unit of the currency. */
  readonly amount: number
  readonly amount_capturable: number
  readonly amount_received: number
  readonly automatic_payment_methods: { readonly allow_redirects: string; readonly enabled: boolean }
  /** Unix seconds. */
  readonly canceled_at: number | null
  readonly cancellation_reason: string | null
  readonly capture_method: string
  readonly client_secret: string
  readonly confirmation_method: 'automatic' | 'manual'
  /** Unix seconds. */
  readonly created: number
  readonly currency: string
  readonly customer: string | null
  readonly description: string | null
  readonly excluded_payment_method_types: readonly string[] | null
  readonly last_payment_error: Readonly<Record<string, unknown>> | null
  readonly latest_charge: string | null
  readonly livemode: false
  readonly metadata: Readonly<Record<string, string>>
  readonly next_action: Readonly<Record<string, unknown>> | null
  readonly payment_method: string | null
  readonly payment_method_options: Readonly<Partial<Record<string, MethodOptions>>>
  /** The types that can pay this intent. */
  readonly payment_method_types: readonly string[]
  readonly receipt_email: string | null
  readonly setup_future_usage: string | null
  readonly statement_descriptor: string | null
  readonly status: IntentStatus
}

/** An intent, plus internal state that the API does not expose. */
export interface Payment {
  readonly intent: Intent
  /** The card of the latest attempt. */
  readonly card: Card
  /** The number of payment attempts. It is part of charge ids and 3-D Secure URLs. */
  readonly tries: number
  readonly declines: number
  /** The payment method that passed 3-D Secure and has not been charged yet. */
  readonly checked?: string | null
}

/** The result of a state transition. */
export interface Step {
  readonly payment: Payment
  /** The event types to emit, in order, without the `payment_intent.` prefix. */
  readonly events: readonly string[]
  /** The error to respond with, if any. `payment` and `events` still apply. */
  readonly error?: ApiError
}

/** One payment attempt. */
export interface Attempt {
  readonly card: Card
  /** Id of the payment method. */
  readonly paymentMethod: string
  /** Whether the customer can be asked to act. If not, a payment method that requires action is declined. */
  readonly canRequireAction: boolean
  /** The 3-D Secure URL. */
  readonly authenticationUrl: string
  /** Where the bank redirects the customer afterwards. Without it, only Stripe.js can run 3-D Secure. */
  readonly returnUrl: string | undefined
  readonly useStripeSdk: boolean
  /** Unix seconds. */
  readonly atS: number
}

/** An intent is canceled after this many declines, to prevent card testing. */
const MAX_DECLINES = 10

const CONFIRMABLE: readonly IntentStatus[] = ['requires_payment_method', 'requires_confirmation']
const CANCELABLE: readonly IntentStatus[] = [...CONFIRMABLE, 'requires_action', 'requires_capture']

const AUTHENTICATION_REQUIRED: Decline = {
  code: 'authentication_required',
  declineCode: 'authentication_required',
  message: 'Your card was declined. This transaction requires authentication.',
}

/**
 * Checks that an intent accepts a card now.
 *
 * @param inAction whether another card is accepted while 3-D Secure is pending; reports about the real Stripe differ
 * @throws {ApiError} 400 `payment_intent_unexpected_state`
 */
export function checkAcceptsCard({ intent }: Payment, verb: 'confirm' | 'update', inAction: boolean): void {
  if (CONFIRMABLE.includes(intent.status) || (inAction && intent.status === 'requires_action')) return
  const why =
    intent.status === 'succeeded'
      ? 'it has already succeeded after being previously confirmed'
      : `it has a status of ${intent.status}`
  throw unexpectedState(`You cannot ${verb} this PaymentIntent because ${why}.`, intent)
}

/** Charges a card, or sets `next_action` if the customer has to act first. */
export function attemptPayment(before: Payment, attempt: Attempt): Step {
  const { card, paymentMethod, atS } = attempt
  const payment = withIntent(
    { ...before, card, tries: before.tries + 1, checked: null },
    { payment_method: paymentMethod, next_action: null, last_payment_error: null },
  )
  const [type, urlField] = getMethod(card.type).action ?? (card.needsCheck ? ['redirect_to_url', 'url'] : [])
  if (type === undefined || urlField === undefined || before.checked === paymentMethod) return chargeCard(payment, atS)
  if (!attempt.canRequireAction) return failAttempt(payment, AUTHENTICATION_REQUIRED, atS)
  const next_action = buildNextAction(type, urlField, attempt)
  return { payment: withIntent(payment, { status: 'requires_action', next_action }), events: ['requires_action'] }
}

/** @see https://docs.stripe.com/api/payment_intents/object#payment_intent_object-next_action */
function buildNextAction(
  type: string,
  urlField: string,
  { authenticationUrl, returnUrl, useStripeSdk }: Attempt,
): Intent['next_action'] {
  if (type === 'redirect_to_url' && (useStripeSdk || returnUrl === undefined)) {
    return { type: 'use_stripe_sdk', use_stripe_sdk: { type: 'three_d_secure_redirect', stripe_js: authenticationUrl } }
  }
  const back = urlField === 'url' ? { return_url: returnUrl ?? null } : {}
  return { type, [type]: { ...back, [urlField]: authenticationUrl } }
}

/** Fields that cannot change once a payment is in progress. */
const PAYMENT_TERMS = ['amount', 'capture_method', 'currency', 'payment_method', 'setup_future_usage'] as const

/**
 * Updates an intent. Changing a field in `PAYMENT_TERMS`, such as the amount, cancels a pending 3-D Secure check,
 * because the check was for the old values.
 *
 * @throws {ApiError} 400 `payment_intent_unexpected_state` if the payment is processing or done
 */
export function change(payment: Payment, changes: Partial<Intent>): Step {
  const { intent } = payment
  const isNew = PAYMENT_TERMS.some((name) => name in changes && changes[name] !== intent[name])
  if (!isNew) return { payment: withIntent(payment, changes), events: [] }
  if (![...CONFIRMABLE, 'requires_action'].includes(intent.status)) {
    throw unexpectedState(`This PaymentIntent cannot be updated because it has a status of ${intent.status}.`, intent)
  }
  const changed = { ...intent, ...changes, next_action: null }
  const status = changed.payment_method === null ? 'requires_payment_method' : 'requires_confirmation'
  return { payment: { ...payment, intent: { ...changed, status } }, events: [] }
}

/**
 * Applies the customer's decision to complete or abandon `next_action`. Has no effect if no action is pending.
 *
 * @see https://docs.stripe.com/error-codes#payment-intent-payment-attempt-expired
 */
export function completeAction(payment: Payment, says: 'yes' | 'no', atS: number): Step {
  const { card, intent } = payment
  if (intent.status !== 'requires_action') return { payment, events: [] }

  const answered = withIntent(payment, { next_action: null })
  if (says === 'yes' && intent.confirmation_method === 'manual') {
    // Nothing is charged until the merchant's backend confirms the intent again:
    // https://docs.stripe.com/api/payment_intents/confirm
    const checked = { ...answered, checked: intent.payment_method }
    return { payment: withIntent(checked, { status: 'requires_confirmation' }), events: [] }
  }
  if (says === 'yes') return chargeCard(answered, atS)

  // A bank transfer does not expire: https://docs.stripe.com/payments/bank-transfers
  if (card.type === 'customer_balance') return { payment, events: [] }
  if ((card.type ?? 'card') !== 'card') {
    const isExpired = getMethod(card.type).redirects === undefined
    const code = `payment_intent_payment_attempt_${isExpired ? 'expired' : 'failed'}`
    return failAttempt(answered, { code, message: 'The customer has not paid.' }, atS)
  }

  const message = 'The provided PaymentMethod has failed authentication. Provide a new PaymentMethod to try again.'
  return failAttempt(answered, { code: 'payment_intent_authentication_failure', message }, atS)
}

/**
 * Applies the bank's result for a delayed payment. Has no effect if the payment is not `processing`.
 *
 * @param result default: the outcome that Stripe documents for the test account
 */
export function settle(payment: Payment, result: 'succeeded' | 'failed' | undefined, atS: number): Step {
  const { card, intent } = payment
  if (intent.status !== 'processing') return { payment, events: [] }
  if ((result ?? (card.decline ? 'failed' : 'succeeded')) === 'succeeded') return succeed(payment, intent.amount)
  const message = 'The customer’s bank has refused the payment.'
  return failAttempt(payment, card.decline ?? { code: 'payment_method_provider_decline', message }, atS)
}

/**
 * Captures an authorized payment.
 *
 * @throws {ApiError} 400 if nothing is authorized, or less than `amount`
 */
export function capture(payment: Payment, amount: number = payment.intent.amount_capturable): Step {
  const { intent } = payment
  if (intent.status !== 'requires_capture') {
    throw unexpectedState(
      `This PaymentIntent could not be captured because it has a status of ${intent.status}.`,
      intent,
    )
  }
  checkMultiple(amount, intent.currency, 'amount_to_capture')
  if (amount < 1 || amount > intent.amount_capturable) {
    throw invalid('The amount to capture is not within the authorized amount.', { param: 'amount_to_capture' })
  }
  return succeed(payment, amount)
}

/**
 * @param cancelsDebits whether a debit that is `processing` can be canceled. Stripe allows it for a limited,
 *   undocumented time: https://docs.stripe.com/api/payment_intents/cancel
 * @throws {ApiError} 400 `payment_intent_unexpected_state` if the payment is paid, processing or canceled
 */
export function cancel(payment: Payment, reason: string | null, atS: number, cancelsDebits = false): Step {
  const { card, intent } = payment
  const isEarlyDebit = cancelsDebits && intent.status === 'processing' && getMethod(card.type).isDebit
  if (!isEarlyDebit && !CANCELABLE.includes(intent.status)) {
    throw unexpectedState(`You cannot cancel this PaymentIntent because it has a status of ${intent.status}.`, intent)
  }
  const canceled = {
    status: 'canceled',
    canceled_at: atS,
    cancellation_reason: reason,
    next_action: null,
    amount_capturable: 0,
  } as const
  return { payment: withIntent(payment, canceled), events: ['canceled'] }
}

export function unexpectedState(message: string, payment_intent: Intent): ApiError {
  return invalid(message, { code: 'payment_intent_unexpected_state', payment_intent })
}

function chargeCard(payment: Payment, atS: number): Step {
  const { card, intent } = payment
  const { isDebit } = getMethod(card.type)
  if (card.decline && !isDebit) return failAttempt(payment, card.decline, atS)
  const charged = withIntent(payment, { latest_charge: formatChargeId(payment) })
  if (card.takesDays || isDebit)
    return { payment: withIntent(charged, { status: 'processing' }), events: ['processing'] }
  if (getOption(intent, card.type, 'capture_method') !== 'manual') return succeed(charged, intent.amount)
  const held = { status: 'requires_capture', amount_capturable: intent.amount } as const
  return { payment: withIntent(charged, held), events: ['amount_capturable_updated'] }
}

function succeed(payment: Payment, amount: number): Step {
  const paid = { status: 'succeeded', amount_received: amount, amount_capturable: 0 } as const
  return { payment: withIntent(payment, paid), events: ['succeeded'] }
}

/** Fails the current attempt. The intent stays payable unless it has had too many declines. */
function failAttempt(before: Payment, { code, declineCode, message }: Decline, atS: number): Step {
  const type = code.startsWith('payment_intent_') ? 'invalid_request_error' : 'card_error'
  const charge = formatChargeId(before)
  const error = {
    type,
    code,
    ...(declineCode !== undefined && { decline_code: declineCode }),
    message,
    charge,
  } as const
  const method = {
    id: before.intent.payment_method,
    object: 'payment_method',
    created: atS,
    type: before.card.type ?? 'card',
  } as const

  const payment = withIntent(
    { ...before, declines: before.declines + 1 },
    {
      status: 'requires_payment_method',
      payment_method: null,
      latest_charge: charge,
      last_payment_error: { ...error, payment_method: withRequiredFields(method) },
    },
  )

  const last = payment.declines < MAX_DECLINES ? { payment, events: [] } : cancel(payment, null, atS)
  return {
    payment: last.payment,
    events: ['payment_failed', ...last.events],
    error: new ApiError(402, { ...error, payment_intent: last.payment.intent }),
  }
}

function formatChargeId({ intent, tries }: Payment): string {
  return `ch_${intent.id.slice('pi_'.length)}_${tries}`
}

function withIntent(payment: Payment, changes: Partial<Intent>): Payment {
  return { ...payment, intent: { ...payment.intent, ...changes } }
}

/** Returns the effective option for a type. Its `payment_method_options` override the intent's own setting. */
export function getOption(
  intent: Intent,
  type: MethodType | undefined,
  name: 'capture_method' | 'setup_future_usage',
): string | null {
  return intent.payment_method_options[type ?? 'card']?.[name] ?? intent[name]
}

/**
 * Returns the types that can pay an intent, as if all were enabled in the Dashboard. Like Stripe, it silently omits
 * incompatible types.
 *
 * @see https://docs.stripe.com/payments/payment-methods/dynamic-payment-methods
 */
export function listUsableTypes(intent: Intent): readonly MethodType[] {
  const { allowed_payment_method_types: allowed, excluded_payment_method_types: excluded } = intent
  const { enabled, allow_redirects } = intent.automatic_payment_methods
  return (Object.keys(METHODS) as MethodType[]).filter((type) => {
    const { currencies, holds, saves, redirects } = METHODS[type]
    const usage = getOption(intent, type, 'setup_future_usage') ?? 'none'
    return (
      (allowed ? allowed.includes(type) : enabled || type === 'card') &&
      !excluded?.includes(type) &&
      (currencies === undefined || currencies.split(' ').includes(intent.currency)) &&
      (holds || getOption(intent, type, 'capture_method') !== 'manual') &&
      (saves || usage === 'none') &&
      !(redirects && allow_redirects === 'never')
    )
  })
}
