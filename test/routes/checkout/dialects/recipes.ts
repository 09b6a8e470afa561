/** The dialects that the manual of 0.9.0 told users to copy, with its mistakes. Do not fix them. */
import type { ApiDialectOptions } from 'billonce'
import { returnUrl as getOrderUrl } from './provider-shop.ts'

export const checkoutComRecipe: ApiDialectOptions = {
  name: 'checkout.com',
  key: { header: 'Cko-Idempotency-Key' },
  checksKeyFirst: true,
  keepsRejections: true, // a decline is a 201, and every 2xx is replayed
  writes: {
    charge: {
      path: '/payments',
      statusPath: '/payments/{id}',
      body: ({ amount, currency, paymentMethod }, { operationId }) => ({
        source: { type: 'token', token: paymentMethod },
        amount,
        currency: currency.toUpperCase(),
        reference: operationId, // up to 50 characters
        processing_channel_id: 'pc_1',
        '3ds': { enabled: true },
        success_url: getOrderUrl(operationId),
        failure_url: getOrderUrl(operationId),
      }),
      read({ json: { id, status, amount, response_code: code, _links } }) {
        if (['Authorized', 'Captured'].includes(status)) return { status: 'succeeded', id, amount }
        if (status === 'Pending') return { status: 'requires-action', id, url: _links?.redirect?.href }
        if (['Declined', 'Expired', 'Canceled'].includes(status)) return { status: 'rejected', code }
      },
    },
  },
}

export const mollieRecipe: ApiDialectOptions = {
  name: 'mollie',
  key: { header: 'Idempotency-Key' },
  keyRetentionMs: 60 * 60_000,
  windowMarginMs: 10 * 60_000,
  checksKeyFirst: true,
  keepsRejections: true,
  // A 400 may mean that the key has paid already. As a 2xx that read does not know, it ends as unknown.
  correctStatus: ({ status }) => (status === 400 ? 202 : undefined),
  writes: {
    charge: {
      path: '/v2/payments',
      statusPath: '/v2/payments/{id}',
      body: ({ amount, currency, paymentMethod }, { operationId }) => ({
        method: 'creditcard',
        cardToken: paymentMethod,
        amount: { currency: currency.toUpperCase(), value: (amount / 100).toFixed(2) },
        description: `Order ${operationId}`,
        redirectUrl: getOrderUrl(operationId),
        webhookUrl: `https://shop.example/webhooks/cards?order=${encodeURIComponent(operationId)}`,
      }),
      read({ json: { id, status, amount, details, _links } }) {
        if (status === 'paid') return { status: 'succeeded', id, amount: Math.round(amount.value * 100) }
        if (status === 'open') return { status: 'requires-action', id, url: _links?.checkout?.href }
        if (['pending', 'authorized'].includes(status)) return { status: 'processing', id }
        if (['failed', 'expired', 'canceled'].includes(status))
          return { status: 'rejected', code: details?.failureReason }
      },
    },
  },
}
