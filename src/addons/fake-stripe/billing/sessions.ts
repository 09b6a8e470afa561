/**
 * The lifecycle of Checkout Sessions. A session creates its intent when the customer first tries to pay, and then
 * follows that intent's status. In mode `subscription` it never names the intent, and starts a subscription when it
 * completes.
 */
import type { Card } from '../payments/cards.ts'
import { ApiError, invalid, malformed } from '../errors.ts'
import { readChoice, readMap, readString, type Params } from '../form.ts'
import type { Intent } from '../payments/intents.ts'
import { checkManagedPayments } from './managed-payments.ts'
import type { Caller, Payments } from '../payments/payments.ts'
import { findCoupon, readCart, type Cart, type Catalog } from './pricing.ts'
import { paginate, slicePage } from '../search.ts'
import {
  buildLineItems,
  buildSession,
  calculateAmounts,
  readIntentParams,
  readSubscriptionTerms,
} from './session-params.ts'
import type { CheckoutSession, SubscriptionTerms } from './session-params.ts'
import type { Subscriptions } from './subscriptions.ts'

/** Behavior of Checkout that Stripe does not document. Test with every setting. */
export interface SessionOptions {
  /**
   * What `expire` does while the customer is in 3-D Secure or a charge is running.
   *
   * - `reject`: responds with 400, and the session stays open.
   * - `cancel-intent`: expires the session and cancels its intent. During a running charge it responds with 400.
   * - `let-finish`: expires the session, but the intent can still succeed. The session then stays `expired` and
   *   `unpaid`, and only the intent has events, unless `completesAfterExpiry` is set.
   *
   * @default `cancel-intent`
   */
  readonly expireDuringPayment?: 'reject' | 'cancel-intent' | 'let-finish'
  /**
   * Whether an expired session becomes `complete` if its intent is paid after all. In mode `subscription`, it then
   * starts a subscription.
   * @default false
   */
  readonly completesAfterExpiry?: boolean
  /**
   * Whether a retrieved or listed session has the `client_secret` of embedded Checkout. If false, only the response to
   * the create request has it.
   * @default true
   */
  readonly retrievesClientSecret?: boolean
  /**
   * Whether the session's `payment_intent` is set as soon as the customer first tries to pay. If false, it is set only
   * when the session is `complete`.
   * @default true
   */
  readonly linksIntentEarly?: boolean
  /**
   * The status of a session's intent after its debit has failed or its voucher has expired.
   * @default `requires_payment_method`
   */
  readonly statusAfterAsyncFailure?: 'requires_payment_method' | 'canceled'
  /**
   * Whether the account has Managed Payments on, as new accounts and sandboxes do. A session is then rejected with 400,
   * unless it has `managed_payments: { enabled: false }`, or each of its products has a tax code for digital goods. The
   * fake adds no tax for it.
   * @default false
   */
  readonly managedPayments?: boolean
}

/** What the customer enters on the hosted page, besides the payment method. */
export interface SessionInput {
  /** The ID of one of the fake's `coupons`. The session needs `allow_promotion_codes`. */
  readonly promotionCode?: string | undefined
  /** The customer's local currency. Every price needs it in its `currencyOptions`. */
  readonly currency?: string | undefined
  /** Simulates a slow card charge: the session stays open, and its intent is `processing` until you call `settle`. */
  readonly isSlow?: boolean | undefined
  /** Pays and completes even an expired session. Stripe says that this cannot happen; use it to test your last defense. */
  readonly ignoresExpiry?: boolean | undefined
}

/** The result of pressing "Pay" on the hosted page. */
export interface SessionResult {
  /**
   * `requires-action`: 3-D Secure or a redirect is pending, so continue with `answerCheck(intent.id, …)`. `processing`:
   * continue with `settle` for a bank debit or a slow charge, and with `answerCheck` for a voucher. `closed`: the page
   * does not accept a payment now.
   */
  readonly status: 'paid' | 'processing' | 'requires-action' | 'declined' | 'closed'
  readonly session: CheckoutSession
  readonly intent: Intent | undefined
}

interface SessionRecord {
  readonly account: string
  readonly pageUrl: string
  readonly intentParams: Params
  /** `undefined` in mode `payment`. */
  readonly terms: SubscriptionTerms | undefined
  /** The customer of the session, or the one that Checkout creates for a guest who subscribes. */
  readonly buyer: string | null
  /** The payment method of the latest attempt. */
  card: Card
  session: CheckoutSession
  cart: Cart
  intentId?: string
  /** The latest attempt is a slow charge, so `processing` does not complete the session. */
  isSlow?: boolean
  hasFailed?: boolean
  ignoresExpiry?: boolean
}

/** The `next_action` types with which the customer leaves the page and pays later. */
const PAYS_LATER = /_display_details$|^display_bank_transfer_instructions$/

export class Sessions {
  private readonly records = new Map<string, SessionRecord>()
  /** An index, because restoring a journal looks up the session of each intent. */
  private readonly byIntent = new Map<string, SessionRecord>()
  private readonly payments: Payments
  private readonly subscriptions: Subscriptions
  private readonly catalog: Catalog
  private readonly options: SessionOptions
  /** No open session expires before this time, so that a busy account is not scanned for every request. */
  private nextExpiryS = Infinity

  constructor(payments: Payments, subscriptions: Subscriptions, catalog: Catalog, options: SessionOptions) {
    this.payments = payments
    this.subscriptions = subscriptions
    this.catalog = catalog
    this.options = options
  }

  create(params: Params, { account, origin }: Pick<Caller, 'account' | 'origin'>): CheckoutSession {
    const listed = this.payments.validateCreate(() => readCart(params, this.catalog))
    if (this.options.managedPayments) this.payments.validateCreate(() => checkManagedPayments(params, listed))
    const terms = readSubscriptionTerms(params, listed, this.payments.nowS())
    const cart = { ...listed, recurringShare: terms?.recurringShare ?? 1 }
    const intentParams = readIntentParams(params)

    const id = this.payments.newId('cs_test')
    const pageUrl = `${origin}/c/pay/${id}`
    const session = buildSession(params, cart, { id, created: this.payments.nowS(), url: pageUrl })

    const buyer = session.customer ?? (terms ? this.payments.newId('cus') : null)
    const stored = (this.options.retrievesClientSecret ?? true) ? session : { ...session, client_secret: null }
    this.records.set(id, { account, pageUrl, intentParams, terms, buyer, card: {}, session: stored, cart })
    this.nextExpiryS = Math.min(this.nextExpiryS, session.expires_at)
    return session
  }

  retrieve(id: string, { account }: Caller): object {
    return this.getRecord(id, account).session
  }

  /** @see https://docs.stripe.com/api/checkout/sessions/line_items */
  listLineItems(id: string, params: Params, account: string): object {
    const { session, cart } = this.getRecord(id, account)
    return slicePage(`/v1/checkout/sessions/${id}/line_items`, buildLineItems(session, cart), params)
  }

  /** @see https://docs.stripe.com/api/checkout/sessions/list */
  list(params: Params, { account }: Caller): object {
    const path = Object.values(readMap(params, 'expand')).find((value) => !value.startsWith('data.'))
    if (path) throw malformed(`This property cannot be expanded (${path}). Try data.${path}.`, { param: 'expand' })
    readChoice(params, 'status', ['complete', 'expired', 'open'])
    const names = (['customer', 'payment_intent', 'status', 'subscription'] as const).filter((name) => name in params)
    const filters = names.map((name) => ({ name, value: readString(params, name) }))
    const ofIntent = this.byIntent.get(readString(params, 'payment_intent') ?? '')
    const matching: CheckoutSession[] = []
    for (const record of ofIntent ? [ofIntent] : this.records.values())
      if (record.account === account && filters.every(({ name, value }) => record.session[name] === value))
        matching.push(record.session)
    return paginate('/v1/checkout/sessions', matching.reverse(), params)
  }

  /**
   * @throws {ApiError} 400 unless the session is open
   * @see https://docs.stripe.com/api/checkout/sessions/expire
   */
  expire(id: string, caller: Caller): object {
    const record = this.getRecord(id, caller.account)
    const { status } = record.session
    if (status !== 'open') {
      throw invalid(`Only an open Checkout Session can be expired. This one has a status of ${status}.`)
    }
    const isAuthenticating = this.getIntent(record)?.status === 'requires_action'
    if (this.mustWaitForCharge(record) || (isAuthenticating && this.options.expireDuringPayment === 'reject')) {
      throw invalid('This Checkout Session cannot be expired while a payment is in progress.')
    }
    this.markExpired(record, caller)
    return record.session
  }

  /** Expires the sessions whose time is up. The fake has no timers, so this runs whenever it is used. */
  expireOverdue(): void {
    const nowS = this.payments.nowS()
    if (nowS < this.nextExpiryS) return
    this.nextExpiryS = Infinity
    for (const record of this.records.values()) {
      const { status, expires_at } = record.session
      if (status !== 'open') continue
      this.nextExpiryS = Math.min(this.nextExpiryS, expires_at)
      if (expires_at > nowS || this.mustWaitForCharge(record)) continue
      // Do not expire a session whose intent has succeeded. An `onEvent` callback can trigger this method after a slow
      // charge has succeeded, but before the session is marked complete.
      if (this.getIntent(record)?.status !== 'succeeded') this.markExpired(record)
    }
  }

  /** Oldest first. */
  listAll(account?: string): CheckoutSession[] {
    return [...this.records.values()]
      .filter((record) => account === undefined || account === record.account)
      .map(({ session }) => session)
  }

  /** Returns a session with the data that the API does not expose: its cart, and its intent even if not yet linked. */
  inspect(id: string): Pick<SessionRecord, 'session' | 'cart' | 'terms'> & { intent: Intent | undefined } {
    const record = this.getRecord(id)
    return { session: record.session, cart: record.cart, terms: record.terms, intent: this.getIntent(record) }
  }

  /**
   * Pays as the customer. A new attempt replaces one that waits for 3-D Secure.
   *
   * @throws {ApiError} for a promotion code, currency or payment method that the page does not offer
   */
  pay(id: string, method: string | Card, input: SessionInput = {}): SessionResult {
    const { promotionCode, currency, isSlow, ignoresExpiry = false } = input
    const record = this.getRecord(id)
    const result = (status: SessionResult['status']): SessionResult => ({
      status,
      session: record.session,
      intent: this.getIntent(record),
    })

    const isOpen = record.session.status === 'open' || (record.session.status === 'expired' && ignoresExpiry)
    const before = this.getIntent(record)?.status
    if (!isOpen || before === 'processing' || before === 'succeeded') return result('closed')

    record.ignoresExpiry = ignoresExpiry
    if (before === 'canceled') delete record.intentId
    if (promotionCode !== undefined && !record.session.allow_promotion_codes) {
      throw invalid('This Checkout Session does not allow promotion codes.')
    }

    const card = this.payments.resolveCard(method)
    const coupon = promotionCode === undefined ? record.cart.coupon : findCoupon(promotionCode, this.catalog)
    const cart = { ...record.cart, coupon, currency: currency ?? record.cart.currency }
    record.session = { ...record.session, ...calculateAmounts(cart) }
    record.cart = cart
    record.card = card

    if (record.session.amount_total === 0) {
      // https://docs.stripe.com/payments/checkout/no-cost-orders
      const { terms } = record
      // A subscription still needs a payment method for its renewals.
      if (terms && card.decline && card.type === undefined) return result('declined')
      this.cancelIntent(record)
      this.complete(record, terms && !terms.isDeferred ? 'paid' : 'no_payment_required')
      return result('paid')
    }

    this.attempt(record, card, isSlow === true)
    const { session, intent } = result('closed')
    if (session.payment_status === 'paid') return result('paid')
    if (session.status === 'complete' || intent?.status === 'processing') return result('processing')
    return result(intent?.status === 'requires_action' ? 'requires-action' : 'declined')
  }

  private attempt(record: SessionRecord, card: Card, isSlow: boolean): void {
    const { amount_total: amount, currency } = record.session
    record.intentId ??= this.payments.createForCheckout(
      { ...record.intentParams, customer: record.buyer ?? '', amount: String(amount), currency },
      record.account,
      (intent) => this.follow(record, intent),
    ).id
    const linksEarly = !record.terms && (this.options.linksIntentEarly ?? true)
    this.byIntent.set(record.intentId, record)
    if (linksEarly) record.session = { ...record.session, payment_intent: record.intentId }
    const terms = { amount, currency, returnUrl: record.pageUrl }
    record.isSlow = isSlow
    this.payments.confirmForCheckout(record.intentId, isSlow ? { ...card, takesDays: true } : card, terms)
  }

  /** Updates a session after its intent has changed. */
  private follow(record: SessionRecord, intent: Intent): void {
    this.subscriptions.follow(intent)

    const { status, payment_status } = record.session
    const mayCompleteLate = record.ignoresExpiry || this.options.completesAfterExpiry
    const canComplete = status === 'open' || (status === 'expired' && mayCompleteLate)
    const awaitsDelayedPayment = status === 'complete' && payment_status === 'unpaid' && !record.hasFailed

    if (canComplete) this.completeOrExpire(record, intent)
    else if (awaitsDelayedPayment) this.settleDelayedPayment(record, intent)
  }

  private completeOrExpire(record: SessionRecord, intent: Intent): void {
    const { status, next_action } = intent
    const { session } = record

    const isPending =
      status === 'requires_capture' ||
      (status === 'processing' && !record.isSlow) ||
      PAYS_LATER.test(String(next_action?.['type']))
    // The intent was declined too often, so nothing can pay the session any more.
    const isUnpayable = status === 'canceled' && session.status === 'open' && session.amount_total > 0

    if (status === 'succeeded') this.complete(record, 'paid', intent)
    else if (isPending) this.complete(record, 'unpaid', intent)
    else if (isUnpayable) this.markExpired(record)
  }

  /** @see https://docs.stripe.com/checkout/fulfillment */
  private settleDelayedPayment(record: SessionRecord, { status }: Intent): void {
    if (status === 'succeeded') {
      this.update(record, { payment_status: 'paid' }, 'async_payment_succeeded')
    } else if (status === 'requires_payment_method' || status === 'canceled') {
      record.hasFailed = true
      if (this.options.statusAfterAsyncFailure === 'canceled') this.cancelIntent(record)
      this.update(record, {}, 'async_payment_failed')
    }
  }

  /** @param intent absent if there is nothing to pay */
  private complete(record: SessionRecord, payment_status: CheckoutSession['payment_status'], intent?: Intent): void {
    const { account, buyer, card, cart, session, terms } = record
    const customer = buyer ?? (session.customer_creation === 'always' ? this.payments.newId('cus') : null)
    // Close the session first, so that it cannot expire during an `onEvent` callback for its subscription.
    record.session = { ...session, client_secret: null, customer, payment_status, status: 'complete', url: null }
    const started =
      terms && customer !== null && this.subscriptions.start({ account, customer, cart, terms, card, intent })
    const links = started
      ? { invoice: started.latest_invoice, subscription: started.id }
      : { payment_intent: intent?.id ?? null }
    this.update(record, links, 'completed')
  }

  private markExpired(record: SessionRecord, caller?: Caller): void {
    // Mark the session as expired first, so that `follow` ignores the cancellation of its intent below.
    record.session = { ...record.session, client_secret: null, status: 'expired', url: null }
    if (this.options.expireDuringPayment !== 'let-finish') this.cancelIntent(record)
    this.update(record, {}, 'expired', caller)
  }

  private mustWaitForCharge(record: SessionRecord): boolean {
    return this.getIntent(record)?.status === 'processing' && this.options.expireDuringPayment !== 'let-finish'
  }

  private cancelIntent(record: SessionRecord): void {
    const intent = this.getIntent(record)
    if (intent && intent.status !== 'canceled') this.payments.cancel(intent.id, 'automatic')
  }

  private update(record: SessionRecord, changes: Partial<CheckoutSession>, event: string, caller?: Caller): void {
    record.session = { ...record.session, ...changes }
    this.payments.publish(`checkout.session.${event}`, record.account, record.session, caller)
  }

  private getIntent({ intentId }: SessionRecord): Intent | undefined {
    return intentId === undefined ? undefined : this.payments.find(intentId)
  }

  /** @throws {ApiError} 404 `resource_missing` */
  private getRecord(id: string, account?: string): SessionRecord {
    const record = this.records.get(id)
    if (record && (account === undefined || account === record.account)) return record
    const message = `No such checkout.session: '${id}'`
    throw new ApiError(404, { type: 'invalid_request_error', code: 'resource_missing', message })
  }
}
