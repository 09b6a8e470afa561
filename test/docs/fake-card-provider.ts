/**
 * A card provider in three formats: the README's, Checkout.com's and Mollie's. The last two follow the providers'
 * documentation, and have not been compared with the real services.
 */
const MINUTE_MS = 60_000

/** A token is `<card>_<number>`, and works once. */
export type Card = 'good' | 'declined' | 'challenge' | 'invalid'

export interface Payment {
  readonly id: string
  readonly amount: number
  readonly expiresAtMs: number
  // oxlint-disable-next-line typescript/no-explicit-any -- each format has its own body
  readonly body: any
  state: 'paid' | 'declined' | 'challenge' | 'processing' | 'expired'
}

export interface Format {
  readonly url: string
  readonly keyHeader: string
  readonly keyRetentionMs: number
  readonly challengeMs: number
  /** The status for a key whose first request is still running. */
  readonly busyStatus: number
  /** The response to a key with other parameters. Without it, the first response is replayed. */
  readonly rejectReusedKey?: () => Response
  readonly rejectToken: () => Response
  /** The token is missing if the body is invalid. */
  readonly parse: (body: Payment['body']) => { readonly token: unknown; readonly amount: number }
  readonly getCreatedStatus: (payment: Payment) => number
  readonly toJson: (payment: Payment, bankUrl: string | undefined) => object
}

export const README_FORMAT: Format = {
  url: 'https://api.example.com/payments',
  keyHeader: 'idempotency-key',
  keyRetentionMs: 24 * 60 * MINUTE_MS,
  challengeMs: 15 * MINUTE_MS,
  busyStatus: 409,
  rejectToken: () => Response.json({ error: { code: 'invalid_token' } }, { status: 422 }),
  parse: ({ token, amount }) => ({ token, amount }),
  getCreatedStatus: ({ state }) => (state === 'declined' ? 402 : 201),
  toJson({ id, amount, state }, url) {
    return { id, amount, url, status: state === 'paid' ? 'succeeded' : url ? 'requires_action' : state }
  },
}

export const CHECKOUT_COM: Format = {
  url: 'https://shop.api.sandbox.checkout.com/payments',
  keyHeader: 'cko-idempotency-key',
  keyRetentionMs: 24 * 60 * MINUTE_MS,
  challengeMs: 15 * MINUTE_MS,
  busyStatus: 429,
  rejectToken: () => Response.json({ error_type: 'request_invalid', error_codes: ['token_used'] }, { status: 422 }),
  parse: ({ source, amount, currency }) => ({ token: currency === 'USD' && source.token, amount }),
  getCreatedStatus: ({ state }) => (state === 'challenge' ? 202 : 201),
  toJson({ id, amount, state }, href) {
    if (state === 'challenge' || state === 'processing')
      return { id, status: 'Pending', _links: href ? { redirect: { href } } : {} }
    const status = { paid: 'Authorized', declined: 'Declined', expired: 'Expired' }[state]
    return { id, amount, currency: 'USD', status, response_code: state === 'paid' ? '10000' : '20005' }
  },
}

export function toMollieError(status: number, detail: string): Response {
  const headers = { 'content-type': 'application/hal+json' }
  return Response.json({ status, title: 'Error', detail }, { status, headers })
}

export const MOLLIE: Format = {
  url: 'https://api.mollie.com/v2/payments',
  keyHeader: 'idempotency-key',
  keyRetentionMs: 60 * MINUTE_MS,
  challengeMs: 30 * MINUTE_MS,
  busyStatus: 409,
  rejectReusedKey: () => toMollieError(400, 'Bad request'),
  rejectToken: () => toMollieError(422, 'The card token is invalid'),
  parse: ({ cardToken, amount, description, redirectUrl }) => ({
    token: amount.currency === 'USD' && /^\d+\.\d\d$/.test(amount.value) && description && redirectUrl && cardToken,
    amount: Number(amount.value.replace('.', '')),
  }),
  getCreatedStatus: () => 201,
  toJson: ({ id, body, state }, href) => ({
    id,
    amount: body.amount,
    status: { paid: 'paid', declined: 'failed', challenge: 'open', processing: 'pending', expired: 'expired' }[state],
    details: state === 'declined' ? { failureReason: 'refused_by_issuer' } : null,
    _links: href ? { checkout: { href } } : {},
  }),
}

export class FakeCardProvider {
  readonly payments: Payment[] = []
  /** The status of each response to a POST, also of a lost one. */
  readonly statuses: number[] = []
  /** How many of the next responses to a POST are lost. */
  losses = 0
  /** How long a new payment takes. */
  delayMs = 0
  /** If set, every request gets this status, and has no effect. */
  outageStatus: number | undefined
  bankUrl = 'https://bank.test'
  readonly #format: Format
  readonly #usedTokens = new Set<string>()
  readonly #keys = new Map<string, { readonly atMs: number; readonly body: string; replay?: () => Response }>()

  constructor(format: Format) {
    this.#format = format
  }

  /** The amounts that were charged. */
  get charges(): number[] {
    return this.payments.filter(({ state }) => state === 'paid').map(({ amount }) => amount)
  }

  /** Ends the open payment, as the bank would. */
  finish(state: Payment['state']): Payment {
    const open = this.payments.find((payment) => ['challenge', 'processing'].includes(payment.state))
    if (!open) throw new Error('No payment is open.')
    return Object.assign(open, { state })
  }

  readonly fetch: typeof fetch = async (input, init) => {
    const request = new Request(input, init)
    if (this.outageStatus) return new Response(null, { status: this.outageStatus })
    if (request.headers.get('authorization') !== 'Bearer secret') return new Response(null, { status: 401 })
    if (request.url !== this.#format.url) {
      const payment = this.payments.find(({ id }) => request.url === `${this.#format.url}/${id}`)
      return payment ? Response.json(this.#toJson(payment)) : new Response(null, { status: 404 })
    }
    const isLost = this.losses > 0
    if (isLost) this.losses -= 1
    const key = request.headers.get(this.#format.keyHeader) ?? crypto.randomUUID()
    const response = this.#create(key, await request.text())
    void response.then(({ status }) => this.statuses.push(status))
    if (isLost) throw new TypeError('fetch failed')
    return await response
  }

  async #create(key: string, text: string): Promise<Response> {
    const format = this.#format
    const atMs = Date.now()
    const known = this.#keys.get(key)
    if (known && atMs < known.atMs + format.keyRetentionMs) {
      if (known.body !== text && format.rejectReusedKey) return format.rejectReusedKey()
      return known.replay?.() ?? new Response(null, { status: format.busyStatus })
    }
    const body: unknown = JSON.parse(text)
    const { token, amount } = format.parse(body)
    if (typeof token !== 'string' || token.startsWith('invalid') || this.#usedTokens.has(token))
      return format.rejectToken()
    this.#usedTokens.add(token)
    this.#keys.set(key, { atMs, body: text })
    if (this.delayMs) await new Promise((resolve) => setTimeout(resolve, this.delayMs))

    const state = token.startsWith('good') ? 'paid' : token.startsWith('declined') ? 'declined' : 'challenge'
    const id = `pay_${this.payments.length + 1}`
    const payment: Payment = { id, amount, body, state, expiresAtMs: atMs + format.challengeMs }
    this.payments.push(payment)
    const [json, status] = [this.#toJson(payment), format.getCreatedStatus(payment)]
    const replay = (): Response => Response.json(json, { status })
    this.#keys.set(key, { atMs, body: text, replay })
    return replay()
  }

  #toJson(payment: Payment): object {
    if (payment.state === 'challenge' && Date.now() >= payment.expiresAtMs) payment.state = 'expired'
    return this.#format.toJson(payment, payment.state === 'challenge' ? `${this.bankUrl}/${payment.id}` : undefined)
  }
}
