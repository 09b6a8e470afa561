/** A fake card provider with idempotency keys and 3-D Secure, and the dialect that describes it. */
import { apiDialect } from 'billonce'
import type { ApiDialectOptions, ApiWrite } from 'billonce'
import type { Fault } from './providers/index.ts'

export interface CardPayment {
  readonly id: string
  readonly order: string
  readonly amount: number
  /** `ok…` is charged, `3ds…` needs a challenge, `slow…` is processed later, and any other is declined with itself as code. */
  readonly token: string
  status: 'paid' | 'failed' | 'challenge' | 'processing'
}

export class CardProvider {
  readonly payments: CardPayment[] = []
  readonly posts: { readonly atMs: number; readonly body: string }[] = []
  /** The paths of the look-ups. */
  readonly gets: string[] = []
  readonly keys = new Map<string, { body: string; payment: CardPayment; response: object }>()
  /** The faults of the next writes, and after those, of every write. */
  readonly nextPosts: Fault[] = []
  onPost: Fault | undefined
  onGet: Fault | undefined

  get charges(): CardPayment[] {
    return this.payments.filter(({ status }) => status === 'paid')
  }

  /** Ends the latest payment, if it is still open. */
  end(status: CardPayment['status'], payment = this.payments.at(-1)): void {
    if (payment?.status === 'challenge' || payment?.status === 'processing') payment.status = status
  }

  readonly fetch: typeof fetch = async (url, init) => {
    const path = (url as string).replace('https://cards.test', '')
    const isPost = init?.method === 'POST'
    const body = init?.body as string
    if (isPost) this.posts.push({ atMs: Date.now(), body })
    else this.gets.push(path)
    const key = new Headers(init?.headers).get('idempotency-key') ?? `none-${this.posts.length}`
    const forward = (): Response => (isPost ? this.#create(key, body) : this.#find(path))
    const fault = isPost ? (this.nextPosts.shift() ?? this.onPost) : this.onGet
    return fault ? await fault(forward) : forward()
  }

  #create(key: string, body: string): Response {
    const known = this.keys.get(key)
    if (known && known.body !== body)
      return Response.json({ error: { code: 'idempotency_key_reused' } }, { status: 422 })
    if (known) return Response.json(known.response)
    const { order, amount, paymentMethod: token } = JSON.parse(body)
    const statuses: Record<string, CardPayment['status']> = { ok: 'paid', '3ds': 'challenge', slow: 'processing' }
    const status = statuses[token.split('-')[0]] ?? 'failed'
    const payment = { id: `pay/${this.payments.length + 1}`, order, amount, token, status }
    const response = { ...payment, link: `https://bank.test/${payment.id}` }
    this.payments.push(payment)
    this.keys.set(key, { body, payment, response })
    return Response.json(response)
  }

  #find(path: string): Response {
    const [, by, name = ''] = path.split(/[/?]/).map(decodeURIComponent)
    const payment = by === 'keys' ? this.keys.get(name)?.payment : this.payments.find(({ id }) => id === name)
    return payment ? Response.json(payment) : Response.json({ error: { code: 'not_found' } }, { status: 404 })
  }
}

export const byKey = { lookUp: { path: ({ key }: { key: string }) => `keys/${key}` } }

export function describeCards(options: Partial<ApiDialectOptions> = {}, write: ApiWrite = {}): ApiDialectOptions {
  const charge: ApiWrite = {
    path: '/payments',
    statusPath: '/payments/{id}',
    body: (params, { operationId }) => ({ ...params, order: operationId }),
    read({ json: { id, status, amount, link, token } }) {
      if (status === 'paid') return { status: 'succeeded', id, amount }
      if (status === 'challenge') return { status: 'requires-action', id, url: link }
      if (status === 'processing') return { status, id }
      return status === 'failed' ? { status: 'rejected', code: token } : undefined
    },
    ...write,
  }
  const key = { header: 'Idempotency-Key' }
  return { name: 'cards', key, checksKeyFirst: true, keepsRejections: true, writes: { charge }, ...options }
}

export const cardDialect = (...args: Parameters<typeof describeCards>) => apiDialect(describeCards(...args))
