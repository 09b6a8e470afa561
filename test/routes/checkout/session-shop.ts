/** A shop with `checkoutRoutes` at a fake provider whose payment sessions have no keys and no expiry. */
import { apiDialect } from 'billonce'
import type { ApiDialectOptions, ApiWrite, BillingClientOptions } from 'billonce'
import type { CheckoutRoutesOptions } from 'billonce/checkout'
import type { Fault } from '../../support/providers/index.ts'
import { openShop } from './shop.ts'

export interface Session {
  readonly id: string
  readonly order: string
  readonly atMs: number
  amount: number
  currency: string
  status: 'open' | 'processing' | 'paid' | 'expired' | 'failed'
}

export class SessionProvider {
  readonly sessions: Session[] = []
  /** The body of each request for a session, and the ID of each look-up. */
  readonly posts: string[] = []
  readonly gets: string[] = []
  readonly nextPosts: Fault[] = []
  onPost: Fault | undefined
  onGet: ((forward: () => Response, id: string) => ReturnType<Fault>) | undefined

  /** Changes a session, by its number from 1. */
  set(number: number, status: Session['status'], fields: Partial<Session> = {}): void {
    Object.assign(this.sessions[number - 1]!, { status }, fields)
  }

  readonly fetch: typeof fetch = async (url, init) => {
    if (init?.method === 'POST') {
      const body = init.body as string
      this.posts.push(body)
      const fault = this.nextPosts.shift() ?? this.onPost
      return fault ? await fault(() => this.#create(body)) : this.#create(body)
    }
    const id = (url as string).split('/').at(-1)!
    this.gets.push(id)
    // Only the first response has the link.
    const find = (): Response => Response.json(this.sessions.find((session) => session.id === id))
    return this.onGet ? await this.onGet(find, id) : find()
  }

  #create(body: string): Response {
    const { order, amount, currency } = JSON.parse(body)
    const session: Session = {
      id: `session-${this.sessions.length + 1}`,
      order,
      atMs: Date.now(),
      amount,
      currency,
      status: 'open',
    }
    this.sessions.push(session)
    return Response.json({ ...session, link: `https://pay.test/${session.id}` })
  }
}

export function describeSessions(options: Partial<ApiDialectOptions> = {}, write: ApiWrite = {}): ApiDialectOptions {
  const charge: ApiWrite = {
    path: '/sessions',
    statusPath: '/sessions/{id}',
    hosted: true,
    body: (params, { operationId }) => ({ ...params, order: operationId }),
    read({ json: { id, status, amount, currency, link } }) {
      if (status === 'open') return { status: 'requires-action', id, url: link }
      if (status === 'processing') return { status, id }
      if (status === 'paid') return { status: 'succeeded', id, amount, currency }
      if (status === 'expired') return { status: 'rejected', code: 'abandoned' }
      return status === 'failed' ? { status: 'rejected', code: 'insufficient-funds' } : undefined
    },
    ...write,
  }
  return { name: 'sessions', key: 'none', writes: { charge }, ...options }
}

export const sessionDialect = (...args: Parameters<typeof describeSessions>) => apiDialect(describeSessions(...args))

export function openSessionShop(
  client: Partial<BillingClientOptions> = {},
  more: Partial<CheckoutRoutesOptions> = {},
  provider = new SessionProvider(),
) {
  const shop = openShop({ dialect: sessionDialect(), fetch: provider.fetch, ...client }, more)
  let clicks = 0
  /** Sets the cart's price, and clicks Pay on a page that shows it. */
  const click = (amount = shop.order.amount, currency = shop.order.currency): Promise<string> => {
    Object.assign(shop.order, { amount, currency })
    clicks += 1
    return shop.pay('hosted', { key: `click-${clicks}`, amount, currency })
  }
  return { ...shop, provider, click }
}

export const linkTo = (number: number): string => `200 requires_action https://pay.test/session-${number}`
