/** A shop with `checkoutRoutes` at a fake provider whose forms have no keys, and never expire by themselves. */
import { apiDialect } from 'billonce'
import type { ApiDialectOptions, ApiWrite, BillingClientOptions } from 'billonce'
import type { CheckoutRoutesOptions } from 'billonce/checkout'
import type { Fault } from '../../support/providers/index.ts'
import { openShop } from './shop.ts'

export interface Form {
  readonly id: string
  readonly order: string
  readonly atMs: number
  amount: number
  currency: string
  status: 'open' | 'processing' | 'paid' | 'expired' | 'failed'
}

export class FormProvider {
  readonly forms: Form[] = []
  /** The body of each request for a form, and the ID of each look-up. */
  readonly posts: string[] = []
  readonly gets: string[] = []
  readonly nextPosts: Fault[] = []
  onPost: Fault | undefined
  onGet: ((forward: () => Response, id: string) => ReturnType<Fault>) | undefined

  /** Changes a form, by its number from 1. */
  set(number: number, status: Form['status'], fields: Partial<Form> = {}): void {
    Object.assign(this.forms[number - 1]!, { status }, fields)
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
    const find = (): Response => Response.json(this.forms.find((form) => form.id === id))
    return this.onGet ? await this.onGet(find, id) : find()
  }

  #create(body: string): Response {
    const { order, amount, currency } = JSON.parse(body)
    const form: Form = {
      id: `form-${this.forms.length + 1}`,
      order,
      atMs: Date.now(),
      amount,
      currency,
      status: 'open',
    }
    this.forms.push(form)
    return Response.json({ ...form, link: `https://pay.test/${form.id}` })
  }
}

export function describeForms(options: Partial<ApiDialectOptions> = {}, write: ApiWrite = {}): ApiDialectOptions {
  const charge: ApiWrite = {
    path: '/forms',
    statusPath: '/forms/{id}',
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
  return { name: 'forms', key: 'none', writes: { charge }, ...options }
}

export const formDialect = (...args: Parameters<typeof describeForms>) => apiDialect(describeForms(...args))

export function openFormShop(
  client: Partial<BillingClientOptions> = {},
  more: Partial<CheckoutRoutesOptions> = {},
  provider = new FormProvider(),
) {
  const shop = openShop({ dialect: formDialect(), fetch: provider.fetch, ...client }, more)
  let clicks = 0
  /** Sets the cart's price, and clicks Pay on a page that shows it. */
  const click = (amount = shop.order.amount, currency = shop.order.currency): Promise<string> => {
    Object.assign(shop.order, { amount, currency })
    clicks += 1
    return shop.pay('hosted', { key: `click-${clicks}`, amount, currency })
  }
  return { ...shop, provider, click }
}

export const linkTo = (number: number): string => `200 requires_action https://pay.test/form-${number}`
