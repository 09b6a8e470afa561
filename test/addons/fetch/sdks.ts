/**
 * The seven official SDKs, set up with `journaledFetch` as in docs/addons/official-sdks.md. Each is imported on demand.
 */
import * as ours from 'billonce/fetch'
import type { JournaledFetch, JournaledFetchOptions } from 'billonce/fetch'

export interface Sdk extends JournaledFetch {
  /** Creates a refund, and resolves with its ID as parsed by the SDK. */
  refund(amount: number, key: string): Promise<string | undefined>
  read(id: string): Promise<string | undefined>
  /** Returns the HTTP status if `error` is the SDK's own error type. */
  statusOf(error: unknown): unknown
  readonly baseUrl: string
}

type Overrides = Partial<JournaledFetchOptions>
const bearer = { authorization: 'Bearer sk_test_1' }

function createJournaledFetch(api: ours.SdkApi, credentials: JournaledFetchOptions['credentials'], more: Overrides) {
  const options = { api, credentials, scope: 'shop/test', retry: { baseDelayMs: 20, maxAttempts: 10 }, ...more }
  return { ...ours.journaledFetch({ storedKeys: false, ...options }), baseUrl: api.baseUrl }
}

/** Redirects every request to the fake, for SDKs whose base URL is not configurable. */
function redirectToFake(url: string): typeof fetch {
  return async (input, init) => {
    const request = new Request(input, init)
    const { method, headers } = request
    return await fetch(url + new URL(request.url).pathname, { method, headers, body: (await request.text()) || null })
  }
}

export const sdks = {
  async stripe(url, more) {
    const { default: Stripe } = await import('stripe')
    const made = createJournaledFetch(ours.stripeApi({ baseUrl: url }), bearer, more)
    const { hostname: host, port } = new URL(url)
    const httpClient = Stripe.createFetchHttpClient(made.fetch)
    const { refunds } = new Stripe('sk_test_1', { host, port, protocol: 'http', httpClient })
    return {
      ...made,
      refund: async (amount, idempotencyKey) =>
        (await refunds.create({ charge: 'ch_1', amount }, { idempotencyKey })).id,
      read: async (id) => (await refunds.retrieve(id)).id,
      statusOf: (error) => error instanceof Stripe.errors.StripeError && error.statusCode,
    }
  },
  async square(url, more) {
    const { SquareClient, SquareError } = await import('square')
    const made = createJournaledFetch(ours.squareApi({ baseUrl: url }), bearer, more)
    const { refunds } = new SquareClient({ token: 'sk_test_1', baseUrl: url, fetch: made.fetch })
    return {
      ...made,
      async refund(amount, idempotencyKey) {
        const amountMoney = { amount: BigInt(amount), currency: 'USD' } as const
        return (await refunds.refundPayment({ idempotencyKey, paymentId: 'p_1', amountMoney })).refund?.id
      },
      read: async (refundId) => (await refunds.get({ refundId })).refund?.id,
      statusOf: (error) => error instanceof SquareError && error.statusCode,
    }
  },
  async orb(url, more) {
    const { default: Orb } = await import('orb-billing')
    const made = createJournaledFetch(ours.orbApi({ baseUrl: `${url}/v1` }), bearer, more)
    const { creditNotes } = new Orb({ apiKey: 'sk_test_1', baseURL: made.baseUrl, fetch: made.fetch })
    return {
      ...made,
      async refund(amount, idempotencyKey) {
        const items = [{ amount: String(amount), invoice_line_item_id: 'li_1' }]
        return (await creditNotes.create({ line_items: items, reason: 'duplicate' }, { idempotencyKey })).id
      },
      read: async (id) => (await creditNotes.fetch(id)).id,
      statusOf: (error) => error instanceof Orb.APIError && error.status,
    }
  },
  async dodo(url, more) {
    const { default: Dodo } = await import('dodopayments')
    const made = createJournaledFetch(ours.dodoApi({ baseUrl: url }), bearer, more)
    const { refunds } = new Dodo({ bearerToken: 'sk_test_1', baseURL: url, fetch: made.fetch })
    return {
      ...made,
      async refund(amount, key) {
        const params = { payment_id: 'p_1', items: [{ item_id: 'i_1', amount }] }
        return (await refunds.create(params, { headers: { 'Idempotency-Key': key } })).refund_id
      },
      read: async (id) => (await refunds.retrieve(id)).refund_id,
      statusOf: (error) => error instanceof Dodo.APIError && error.status,
    }
  },
  async adyen(url, more) {
    const { CheckoutAPI, Client, Config, EnvironmentEnum, HttpClientException } = (await import('@adyen/api-library'))
      .default
    const api = ours.adyenApi({ baseUrl: 'https://checkout-test.adyen.com' })
    const made = createJournaledFetch(api, { 'x-api-key': 'sk_test_1' }, { ...more, fetch: redirectToFake(url) })
    const config = new Config({ apiKey: 'sk_test_1', environment: EnvironmentEnum.TEST })
    const checkout = new CheckoutAPI(new Client(config, ours.adyenHttpClient(made.fetch, HttpClientException)))
    return {
      ...made,
      async refund(value, idempotencyKey) {
        const params = { merchantAccount: 'shop', amount: { value, currency: 'EUR' } }
        return (await checkout.ModificationsApi.refundCapturedPayment('p_1', params, { idempotencyKey })).pspReference
      },
      read: async (id) => (await checkout.PaymentLinksApi.getPaymentLink(id)).id,
      statusOf: (error) => error instanceof HttpClientException && error.statusCode,
    }
  },
  async paypal(url, more) {
    const { ApiError, Client, PaymentsController } = await import('@paypal/paypal-server-sdk')
    let token: import('@paypal/paypal-server-sdk').OAuthToken | undefined
    const credentials = async ({ scope }: { scope: string }) => {
      token = await client.clientCredentialsAuthManager.updateToken(token)
      return { scope, headers: { authorization: `Bearer ${token.accessToken}` } }
    }
    const api = ours.paypalApi({ baseUrl: 'https://api-m.sandbox.paypal.com' })
    const made = createJournaledFetch(api, credentials, { ...more, fetch: redirectToFake(url) })
    const client: InstanceType<typeof Client> = new Client({
      clientCredentialsAuthCredentials: { oAuthClientId: 'id', oAuthClientSecret: 'secret' },
      unstable_httpClientOptions: { adapter: 'fetch', env: { fetch: made.fetch } },
    })
    const payments = new PaymentsController(client)
    return {
      ...made,
      async refund(amount, paypalRequestId) {
        const body = { amount: { value: String(amount), currencyCode: 'USD' } }
        return (await payments.refundCapturedPayment({ captureId: 'c_1', paypalRequestId, body })).result.id
      },
      read: async (refundId) => (await payments.getRefund({ refundId })).result.id,
      statusOf: (error) => error instanceof ApiError && error.statusCode,
    }
  },
  async chargebee(url, more) {
    const { default: Chargebee } = await import('chargebee')
    const made = createJournaledFetch(
      ours.chargebeeApi({ baseUrl: url }),
      { authorization: `Basic ${btoa('sk_test_1:')}` },
      more,
    )
    const { hostname, port } = new URL(url)
    const address = { site: hostname, hostSuffix: '', protocol: 'http', port: Number(port) } as const
    const httpClient = {
      makeApiRequest: (request: Request, ms: number) => made.fetch(request, { signal: AbortSignal.timeout(ms) }),
    }
    const { transaction } = new Chargebee({ ...address, apiKey: 'sk_test_1', httpClient })
    return {
      ...made,
      refund: async (amount, key) =>
        (await transaction.refund('t_1', { amount }, { 'chargebee-idempotency-key': key })).transaction.id,
      read: async (id) => (await transaction.retrieve(id)).transaction.id,
      statusOf: (error) => (error as { http_status_code?: number }).http_status_code,
    }
  },
} satisfies Record<string, (url: string, more: Overrides) => Promise<Sdk>>

export type SdkName = keyof typeof sdks
