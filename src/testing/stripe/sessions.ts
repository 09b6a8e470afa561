/**
 * The lifecycle of Checkout Sessions in mode `payment`. A session creates its intent when the customer first tries to
 * pay, and then follows that intent's status.
 */
import type { Card } from './cards.ts'
import { ApiError, invalid, malformed } from './errors.ts'
import { readChoice, readMap, readString, type Params } from './form.ts'
import type { Intent } from './intents.ts'
import type { Caller, Payments } from './payments.ts'
import { findCoupon, readCart, type Cart, type Catalog } from './pricing.ts'
import { paginate } from './search.ts'
import { buildSession, calculateAmounts, readIntentParams, type CheckoutSession } from './session-params.ts'

/** Behavior of Checkout that Stripe does not document. Test with every setting. */
export interface SessionOptions {
  /**
   * What `expire` does while the customer is in 3-D Secure or a charge is running.
   *
   * - `reject`: responds with 400, and the session stays open.
   * - `cancel-intent`: expires the session and cancels its intent. During a running charge it responds with 400.
   * - `let-finish`: expires the session, but the intent can still succeed. The session then stays `expired` and
   *   `unpaid`, and only the intent has events.
   *
   * @default `cancel-intent`
   */
  readonly expireDuringPayment?: 'reject' | 'cancel-intent' | 'let-finish'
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
}

/** What the customer enters on the hosted page, besides the payment method. */
export interface SessionInput {
  /** The ID of one of the fake's `coupons`. The session needs `allow_promotion_codes`. */
  readonly promotionCode?: string | undefined
  /** The customer's local currency. Every price needs it in its `currencyOptions`. */
  readonly currency?: string | undefined
  /** Simulates a slow card charge: the session stays open, and its intent is `processing` until you call `settle`. */
  readonly isSlow?: boolean | undefined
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
  session: CheckoutSession
  cart: Cart
  intentId?: string
  /** The latest attempt is a slow charge, so `processing` does not complete the session. */
  isSlow?: boolean
  hasFailed?: boolean
}

/** The `next_action` types with which the customer leaves the page and pays later. */
const PAYS_LATER = /_display_details$|^display_bank_transfer_instructions$/

export class Sessions {
  private readonly records = new Map<string, SessionRecord>()
  private readonly payments: Payments
  private readonly catalog: Catalog
  private readonly options: SessionOptions
  /** No open session expires before this time, so that a busy account is not scanned for every request. */
  private nextExpiryS = Infinity

  constructor(payments: Payments, catalog: Catalog, options: SessionOptions) {
    this.payments = payments
    this.catalog = catalog
    this.options = options
  }

  create(params: Params, { account, origin }: Pick<Caller, 'account' | 'origin'>): CheckoutSession {
    const cart = this.payments.validateCreate(() => readCart(params, this.catalog))
    const intentParams = readIntentParams(params)
    const id = this.payments.newId('cs_test')
    const pageUrl = `${origin}/c/pay/${id}`
    const session = buildSession(params, cart, { id, created: this.payments.nowS(), url: pageUrl })
    this.records.set(id, { account, pageUrl, intentParams, session, cart })
    this.nextExpiryS = Math.min(this.nextExpiryS, session.expires_at)
    return session
  }

  retrieve(id: string, params: Params, { account }: Caller): object {
    return this.expand(this.getRecord(id, account).session, hasExpand(params, 'payment_intent'))
  }

  /** @see https://docs.stripe.com/api/checkout/sessions/list */
  list(params: Params, { account }: Caller): object {
    if (hasExpand(params, 'payment_intent')) {
      const message = 'This property cannot be expanded (payment_intent). Try data.payment_intent.'
      throw malformed(message, { param: 'expand' })
    }
    readChoice(params, 'status', ['complete', 'expired', 'open'])
    const filters = (['customer', 'payment_intent', 'status'] as const).filter((name) => name in params)
    const matching = this.listAll(account)
      .filter((session) => filters.every((name) => session[name] === readString(params, name)))
      .map((session) => this.expand(session, hasExpand(params, 'data.payment_intent')))
    return paginate('/v1/checkout/sessions', matching.reverse(), params)
  }

  /**
   * @throws {ApiError} 400 unless the session is open
   * @see https://docs.stripe.com/api/checkout/sessions/expire
   */
  expire(id: string, params: Params, caller: Caller): object {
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
    return this.expand(record.session, hasExpand(params, 'payment_intent'))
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
  inspect(id: string): { session: CheckoutSession; cart: Cart; intent: Intent | undefined } {
    const record = this.getRecord(id)
    return { session: record.session, cart: record.cart, intent: this.getIntent(record) }
  }

  /**
   * Pays as the customer. A new attempt replaces one that waits for 3-D Secure.
   *
   * @throws {ApiError} for a promotion code, currency or payment method that the page does not offer
   */
  pay(id: string, method: string | Card, { promotionCode, currency, isSlow }: SessionInput = {}): SessionResult {
    const record = this.getRecord(id)
    const result = (status: SessionResult['status']): SessionResult => ({
      status,
      session: record.session,
      intent: this.getIntent(record),
    })
    if (record.session.status !== 'open' || this.getIntent(record)?.status === 'processing') return result('closed')
    if (promotionCode !== undefined && !record.session.allow_promotion_codes) {
      throw invalid('This Checkout Session does not allow promotion codes.')
    }
    const card = this.payments.resolveCard(method)
    const coupon = promotionCode === undefined ? record.cart.coupon : findCoupon(promotionCode, this.catalog)
    const cart = { ...record.cart, coupon, currency: currency ?? record.cart.currency }
    record.session = { ...record.session, ...calculateAmounts(cart) }
    record.cart = cart
    if (record.session.amount_total === 0) {
      // https://docs.stripe.com/payments/checkout/no-cost-orders
      this.cancelIntent(record)
      this.complete(record, { payment_intent: null, payment_status: 'no_payment_required' })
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
      { ...record.intentParams, amount: String(amount), currency },
      record.account,
      (intent) => this.follow(record, intent),
    ).id
    if (this.options.linksIntentEarly ?? true) record.session = { ...record.session, payment_intent: record.intentId }
    const terms = { amount, currency, returnUrl: record.pageUrl }
    record.isSlow = isSlow
    this.payments.confirmForCheckout(record.intentId, isSlow ? { ...card, takesDays: true } : card, terms)
  }

  /** Updates a session after its intent has changed. */
  private follow(record: SessionRecord, { id, status, next_action }: Intent): void {
    const { session } = record
    if (session.status === 'open') {
      const isPending =
        status === 'requires_capture' ||
        (status === 'processing' && !record.isSlow) ||
        PAYS_LATER.test(String(next_action?.['type']))
      if (status === 'succeeded') this.complete(record, { payment_intent: id, payment_status: 'paid' })
      else if (isPending) this.complete(record, { payment_intent: id, payment_status: 'unpaid' })
      // The intent was declined too often, so nothing can pay the session any more.
      else if (status === 'canceled' && session.amount_total > 0) this.markExpired(record)
    } else if (session.status === 'complete' && session.payment_status === 'unpaid' && !record.hasFailed) {
      // https://docs.stripe.com/checkout/fulfillment
      if (status === 'succeeded') this.update(record, { payment_status: 'paid' }, 'async_payment_succeeded')
      if (status !== 'requires_payment_method' && status !== 'canceled') return
      record.hasFailed = true
      if (this.options.statusAfterAsyncFailure === 'canceled') this.cancelIntent(record)
      this.update(record, {}, 'async_payment_failed')
    }
  }

  private complete(record: SessionRecord, payment: Pick<CheckoutSession, 'payment_intent' | 'payment_status'>): void {
    const { customer, customer_creation } = record.session
    const buyer = customer ?? (customer_creation === 'always' ? this.payments.newId('cus') : null)
    this.update(record, { ...payment, customer: buyer, status: 'complete', url: null }, 'completed')
  }

  private markExpired(record: SessionRecord, caller?: Caller): void {
    // Mark the session as expired first, so that `follow` ignores the cancellation of its intent below.
    record.session = { ...record.session, status: 'expired', url: null }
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

  private expand(session: CheckoutSession, withIntent: boolean): Omit<CheckoutSession, 'payment_intent'> {
    if (!withIntent || session.payment_intent === null) return session
    const expanded = { ...session, payment_intent: this.payments.find(session.payment_intent) }
    return expanded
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

function hasExpand(params: Params, path: string): boolean {
  return Object.values(readMap(params, 'expand')).some((value) => value === path || value.startsWith(`${path}.`))
}
