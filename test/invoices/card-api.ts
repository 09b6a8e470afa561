/** A billing API that stores each result under its key. A card's name says what the bank does with it. */
import { apiDialect } from 'billonce'
import type { ApiDialectOptions } from 'billonce'
import type { Dialect } from 'billonce/extend'

export interface Payment {
  readonly id: string
  readonly invoice: string
  readonly card: string
  readonly amount: number
  readonly currency: string
  readonly account: string | null
  status: 'paid' | 'declined' | 'requires_action' | 'processing'
  readonly code?: string | undefined
}

interface Body {
  readonly amount: number
  readonly currency: string
  readonly paymentMethod?: string
  readonly metadata?: { readonly invoice: string }
}

export function describeApi(more: Partial<ApiDialectOptions> = {}, path = '/payments', define = apiDialect): Dialect {
  return define({
    name: 'cards',
    key: { header: 'Idempotency-Key' },
    writes: {
      charge: {
        path,
        statusPath: '/payments/{id}',
        read({ json: { status, id, amount, currency, code } }) {
          if (status === 'paid') return { status: 'succeeded', id, amount, currency }
          if (status === 'requires_action') return { status: 'requires-action', id, url: `https://bank.test/${id}` }
          if (status === 'processing') return { status: 'processing', id }
          if (status === 'invalid') return { status: 'rejected', code, cause: 'shop' }
          return status === 'declined' ? { status: 'rejected', id, code } : undefined
        },
      },
    },
    ...more,
  })
}

export class CardApi {
  readonly payments: Payment[] = []
  /** Every POST, including those that were turned away. */
  requests = 0
  /** The parsed body of the last POST. */
  lastBody: Body | undefined
  /** A status that a gateway sends in place of the API, or `lost` if the response is lost after the payment. */
  fault: number | 'lost' | undefined
  /** The cards that the bank declines, with their codes. A card whose name starts with `3ds` needs 3-D Secure. */
  readonly declines = new Map([
    ['bad', 'insufficient_funds'],
    ['stolen', 'stolen_card'],
    ['bad-too', 'expired_card'],
  ])
  /** Runs after a payment is made, and before its response. */
  onPayment: ((payment: Payment) => unknown) | undefined
  createId = (): string => `pay_${this.payments.length + 1}`
  readonly #byKey = new Map<string, { readonly body: string; readonly payment: Payment }>()

  /** The payments that have moved money, such as `old 5000`. */
  get charged(): string[] {
    return this.payments.filter(({ status }) => status === 'paid').map(({ card, amount }) => `${card} ${amount}`)
  }

  /** The card of each payment that has reached a bank. */
  get presented(): string[] {
    return this.payments.map(({ card }) => card)
  }

  forgetKeys(): void {
    this.#byKey.clear()
  }

  readonly fetch: typeof fetch = async (input, init) => {
    const request = new Request(input, init)
    const { pathname } = new URL(request.url)
    if (request.method === 'GET')
      return Response.json(this.payments.find(({ id }) => pathname.endsWith(`/${id}`)) ?? {})

    this.requests += 1
    const body = await request.text()
    this.lastBody = JSON.parse(body) as Body
    if (pathname !== '/payments') return new Response('Not found', { status: 404 })
    if (typeof this.fault === 'number') return Response.json({ error: 'unavailable' }, { status: this.fault })
    if (body.includes('unknown-card'))
      return Response.json({ status: 'invalid', code: 'no_such_card' }, { status: 400 })

    const key = request.headers.get('idempotency-key') ?? ''
    const known = this.#byKey.get(key)
    if (known && known.body !== body)
      return Response.json({ error: { code: 'idempotency_key_reused' } }, { status: 422 })

    const payment = known?.payment ?? this.#pay(JSON.parse(body) as Body, request.headers.get('authorization'))
    this.#byKey.set(key, { body, payment })
    if (!known) await this.onPayment?.(payment)

    if (this.fault === 'lost') throw new TypeError('fetch failed')
    return Response.json(payment, { status: payment.status === 'declined' ? 402 : 200 })
  }

  #pay({ amount, currency, paymentMethod: card = 'default', metadata }: Body, account: string | null): Payment {
    const code = this.declines.get(card)
    const unlessDeclined = card.startsWith('3ds') ? 'requires_action' : 'paid'
    const status = code ? 'declined' : unlessDeclined
    const invoice = metadata?.invoice ?? ''
    const payment: Payment = { id: this.createId(), invoice, card, amount, currency, account, status, code }
    this.payments.push(payment)
    return payment
  }
}
