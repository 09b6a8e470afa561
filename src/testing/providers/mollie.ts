import { countDecimals, FakeProvider, isCurrency, isUrl, respond } from './fake-provider.ts'
import type { FakePayment, FakeProviderOptions, FakeRequest, RequestJson, Statuses } from './fake-provider.ts'

const KEY_RETENTION_MS = 3_600_000

const reject = (status: number, detail: string, field?: string) =>
  respond(status, { status, title: 'Error', detail, field })

function toMoney(amount: number, currency: string) {
  const decimals = countDecimals(currency)
  return { currency, value: (amount / 10 ** decimals).toFixed(decimals) }
}

function findInvalidField({ amount, description, redirectUrl, webhookUrl, metadata, method, cardToken }: RequestJson) {
  if (!isCurrency(amount?.currency) || countDecimals(amount.currency) === 3) return 'amount.currency'
  const pattern = countDecimals(amount.currency) === 0 ? /^\d+$/ : /^\d+\.\d\d$/
  if (typeof amount.value !== 'string' || !pattern.test(amount.value) || !Number(amount.value)) return 'amount.value'
  if (typeof description !== 'string' || !description) return 'description'
  if (!isUrl(redirectUrl)) return 'redirectUrl'
  if (webhookUrl !== undefined && (!isUrl(webhookUrl) || new URL(webhookUrl).hostname === 'localhost'))
    return 'webhookUrl'
  if (new TextEncoder().encode(JSON.stringify(metadata ?? null)).length > 1024) return 'metadata'
  return cardToken !== undefined && method !== 'creditcard' ? 'method' : undefined
}

/**
 * Without a `cardToken`, a payment is a hosted page. A token works once, and its start decides: `ok` is paid, `3ds` needs a
 * challenge, `slow` is pending, and `expired` gets a 422. Any other fails, with itself as the `failureReason`.
 */
export class FakeMollie extends FakeProvider {
  /** Clear it to make the provider forget its keys. */
  readonly keys: Map<string, { atMs: number; request: string; json: object }> = new Map()
  protected readonly statuses: Statuses = {
    payable: ['open', 'pending'],
    authorized: 'authorized',
    paid: 'paid',
    failed: 'failed',
    expired: 'expired',
  }

  constructor(options: FakeProviderOptions = {}) {
    super('https://api.mollie.com', 'test_fake', options)
  }

  /** On a hosted page, a failure leads back to the list of methods. */
  override failAttempt(payment: FakePayment = this.latest, code?: string): void {
    if (payment.body.method) super.failAttempt(payment, code)
  }

  override capture(payment: FakePayment = this.latest, amount: number = payment.amount): void {
    super.capture(payment, amount)
    if (amount < payment.amount) payment.overrides = { captureMode: 'manual', ...payment.overrides }
  }

  chargeBack(payment: FakePayment = this.latest, amount: number = payment.captured): void {
    payment.overrides = { ...payment.overrides, amountChargedBack: toMoney(amount, payment.currency) }
  }

  /** Mollie sends it to the payment's `webhookUrl`, which is the default. */
  createWebhook(url?: string, payment: FakePayment = this.latest): Request {
    return new Request(url ?? payment.body.webhookUrl, {
      method: 'POST',
      body: new URLSearchParams({ id: payment.id }),
    })
  }

  protected hasOrderId({ body }: FakePayment, orderId: string): boolean {
    return body.metadata?.order_id === orderId
  }

  protected rejectCredentials({ headers }: FakeRequest): Response {
    // Only a missing or well-formed key gets 401.
    const authorization = headers.get('authorization')
    if (authorization && !/^Bearer (?:test|live|access)_\w+$/.test(authorization))
      return reject(400, 'Invalid Authorization header')
    return reject(401, 'The API key is wrong.')
  }

  protected route(request: FakeRequest, { pathname }: URL): Response {
    if (request.method === 'POST' && pathname === '/v2/payments') return this.#create(request)
    if (request.method === 'GET' && pathname === '/v2/payments') {
      const payments = this.payments.map((payment) => this.#toJson(payment)).toReversed()
      return respond(200, { count: payments.length, _embedded: { payments }, _links: { next: null } })
    }
    const payment = this.payments.find(({ id }) => request.method === 'GET' && pathname === `/v2/payments/${id}`)
    return payment ? respond(200, this.#toJson(payment)) : reject(404, 'No such payment.')
  }

  #create({ headers, body, atMs }: FakeRequest): Response {
    const key = headers.get('idempotency-key')
    const known = key ? this.keys.get(key) : undefined
    const request = JSON.stringify(body)
    if (known && atMs - known.atMs < KEY_RETENTION_MS) {
      if (known.request !== request) return reject(400, 'The key was used for another request.')
      return Response.json(known.json, { status: 201, headers: { 'idempotent-replayed': 'true' } })
    }

    const field = findInvalidField(body)
    if (field) return reject(422, 'The field is invalid.', field)
    const token: string | undefined = body.cardToken
    if (token && (token.startsWith('expired') || this.payments.some((payment) => payment.body.cardToken === token)))
      return reject(422, 'The token cannot be used.', 'cardToken')

    const { value, currency } = body.amount
    const fields = { body, amount: Number(value.replace('.', '')), currency, status: 'open' }
    const payment = this.add(`tr_${this.payments.length + 1}`, fields)
    if (token?.startsWith('ok') && body.captureMode === 'manual') this.authorize(payment)
    else if (token?.startsWith('ok')) this.capture(payment)
    else if (token?.startsWith('slow')) payment.status = 'pending'
    else if (token && !token.startsWith('3ds')) this.failAttempt(payment, token)
    this.onCreate?.(payment)
    const json = this.#toJson(payment)
    if (key) this.keys.set(key, { atMs, request, json })
    return respond(201, json)
  }

  #toJson({ id, status, body, currency, url, code, captured, refunded, overrides }: FakePayment) {
    const isManual = (overrides?.['captureMode'] ?? body.captureMode) === 'manual'
    const { cardToken: _, ...fields } = body
    return {
      ...fields,
      resource: 'payment',
      id,
      status,
      description: body.description.slice(0, 255),
      isCancelable: false,
      ...(isManual && { amountCaptured: toMoney(captured, currency) }),
      ...(status === 'paid' && { amountRefunded: toMoney(refunded, currency) }),
      ...(code && { details: { failureReason: code } }),
      _links: status === 'open' ? { checkout: { href: url } } : {},
      ...overrides,
    }
  }
}
