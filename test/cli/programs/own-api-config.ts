/** A config module with a described API and a custom write. */
import { apiDialect, jsonWrite } from 'billonce'

export const sale = jsonWrite<{ price: number }>({ kind: 'sale', path: '/v1/charges' })

export const options = {
  writes: [sale],
  dialect: apiDialect({
    name: 'shop',
    key: { header: 'Idempotency-Key' },
    writes: {
      sale: {
        body: ({ price }) => ({ amount: price, currency: 'eur' }),
        read: ({ json }) => (json.amount === 450 ? { status: 'succeeded' } : undefined),
      },
    },
  }),
}
