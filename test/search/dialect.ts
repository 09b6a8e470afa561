/** How the shop describes its API. */
import { apiDialect, standard } from 'billonce'
import type { ApiDialectOptions, ApiWrite } from 'billonce'
import type { Dialect } from 'billonce/extend'

export interface Description {
  /** @default true */
  readonly hasSearch?: boolean
  /** Replaces fields of each route. */
  readonly route?: Partial<ApiWrite>
  readonly options?: Partial<ApiDialectOptions>
}

export const read: NonNullable<ApiWrite['read']> = ({ json: { status, id, amount, currency, quantity } }) => {
  if (status === 'paid') return { status: 'succeeded', id, quantity, ...(amount && { amount, currency }) }
  if (status === 'requires_action') return { status: 'requires-action', id, url: 'https://bank.test/' }
  if (status === 'processing') return { status, id }
  return status === 'declined' ? { status: 'rejected', code: 'card_declined' } : undefined
}

export function describeApi({ hasSearch = true, route, options }: Description = {}, define = apiDialect): Dialect {
  const describeRoute = (path: string): ApiWrite => ({
    path,
    ...(hasSearch && { lookUp: `${path}?order={operationId}` }),
    body: ({ amount, currency, customer, meter, paymentMethod, quantity }, { operationId }) => ({
      order: operationId,
      amount,
      currency,
      customer,
      card: paymentMethod,
      meter,
      quantity,
    }),
    read,
    ...route,
  })

  return define({
    name: 'shop',
    key: { header: 'Idempotency-Key' },
    writes: {
      charge: describeRoute('/payments'),
      usage: describeRoute('/usage'),
      credits: describeRoute('/spends'),
      refund: describeRoute('/refunds'),
    },
    ...options,
  })
}

export const WITHOUT_SEARCH = { dialect: describeApi({ hasSearch: false }) }

export function describeStandardApi(): Dialect {
  return standard({ paths: { usage: 'usage' }, lookUp: { usage: 'usage?order={operationId}' } })
}
