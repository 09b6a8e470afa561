import { countDecimals, FakeProvider, isCurrency, postJson, respond } from './fake-provider.ts'
import type { FakePayment, FakeProviderOptions, FakeRequest, RequestJson, Statuses } from './fake-provider.ts'

const reject = (status: number, description: string, field?: string) =>
  respond(status, { error: { code: 'BAD_REQUEST_ERROR', description, field } })
const list = (items: object[]) => respond(200, { entity: 'collection', count: items.length, items })

/** A `FakePayment` is Razorpay's order, which the customer pays in a pop-up. It has no keys, and never expires. */
export class FakeRazorpay extends FakeProvider {
  readonly keyId = 'rzp_test_fake'
  /** The account's setting. If false, `pay()` only authorizes, unless the request has asked for automatic capture. */
  capturesAutomatically = true
  protected readonly statuses: Statuses = {
    payable: ['created', 'attempted'],
    authorized: 'attempted',
    paid: 'paid',
    failed: 'attempted',
  }

  constructor(options: FakeProviderOptions = {}) {
    super('https://api.razorpay.com', 'razorpay-secret', options)
  }

  override get credentials(): { authorization: string } {
    return { authorization: `Basic ${btoa(`${this.keyId}:${this.secret}`)}` }
  }

  override pay(payment: FakePayment = this.latest): boolean {
    const mode = payment.body.payment?.capture
    if (mode ? mode === 'automatic' : this.capturesAutomatically) return super.pay(payment)
    this.authorize(payment)
    return payment.status === 'attempted'
  }

  /** An offer from the shop's dashboard settles the order for less. */
  payWithOffer(discount: number, payment: FakePayment = this.latest): void {
    if (super.pay(payment)) payment.captured -= discount
  }

  /** `order.paid`, or `payment.failed` for an unpaid order, which has only the order's ID. */
  createWebhook(url: string, payment: FakePayment = this.latest): Request {
    const isPaid = payment.status === 'paid'
    const { id, amount, captured, currency } = payment
    const status = isPaid ? 'captured' : 'failed'
    const entity = {
      id: id.replace('order', 'pay'),
      order_id: id,
      status,
      amount: captured || amount,
      currency,
      notes: [],
    }
    const payload = { payment: { entity }, ...(isPaid && { order: { entity: this.#toJson(payment) } }) }
    const body = JSON.stringify({ entity: 'event', event: isPaid ? 'order.paid' : 'payment.failed', payload })
    return postJson(url, body)
  }

  protected hasOrderId({ body }: FakePayment, orderId: string): boolean {
    return body.notes?.order_id === orderId
  }

  protected rejectCredentials(): Response {
    return reject(401, 'Authentication failed')
  }

  protected route({ method, body }: FakeRequest, { pathname }: URL): Response {
    if (method === 'POST' && pathname === '/v1/orders') return this.#create(body)
    if (method === 'GET' && pathname === '/v1/orders')
      return list(this.payments.map((payment) => this.#toJson(payment)).toReversed())

    const [, orderId, isForPayments] = /^\/v1\/orders\/([^/]+)(\/payments)?$/.exec(pathname) ?? []
    const payment = this.payments.find(({ id }) => method === 'GET' && id === orderId)
    if (!payment) return reject(400, 'No order has this ID.')
    return isForPayments ? list(this.#listCaptures(payment)) : respond(200, this.#toJson(payment))
  }

  /** The order's payments, without failed attempts. Only a full refund changes a payment's status. */
  #listCaptures({ id, captured, refunded, currency }: FakePayment): object[] {
    if (captured === 0) return []

    const status = refunded >= captured ? 'refunded' : 'captured'
    const money = { amount: captured, amount_refunded: refunded, currency }
    return [{ id: id.replace('order', 'pay'), entity: 'payment', order_id: id, status, captured: true, ...money }]
  }

  #create(body: RequestJson): Response {
    const { amount, currency, receipt, notes = {} } = body
    if (!isCurrency(currency)) return reject(400, 'The currency is invalid.', 'currency')
    const step = countDecimals(currency) === 3 ? 10 : 1
    if (!Number.isInteger(amount) || amount < (currency === 'INR' ? 100 : 1) || amount % step !== 0)
      return reject(400, 'The amount is invalid.', 'amount')
    if (receipt && (receipt.length > 40 || this.payments.some((payment) => payment.body.receipt === receipt)))
      return reject(400, 'The receipt is too long, or not unique.', 'receipt')
    const values = Object.values(notes)
    if (values.length > 15 || values.some((value) => String(value).length > 256))
      return reject(400, 'The notes are too long.', 'notes')
    const payment = this.add(`order_${this.payments.length + 1}`, { body, amount, currency, status: 'created' })
    this.onCreate?.(payment)
    return respond(200, this.#toJson(payment))
  }

  #toJson({ id, status, amount, currency, captured, body, overrides }: FakePayment) {
    return {
      id,
      entity: 'order',
      status,
      amount,
      amount_paid: captured,
      amount_due: status === 'paid' ? 0 : amount,
      currency,
      receipt: body.receipt ?? null,
      notes: Object.keys(body.notes ?? {}).length > 0 ? body.notes : [],
      attempts: status === 'created' ? 0 : 1,
      ...overrides,
    }
  }
}
