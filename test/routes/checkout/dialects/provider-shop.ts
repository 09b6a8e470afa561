/** A shop with a built-in dialect, at the fake of its provider. */
import type { BillingClientOptions } from 'billonce'
import { checkoutCom, mollie, paystack, razorpay, square } from 'billonce/checkout'
import type { CheckoutOrder } from 'billonce/checkout'
import { onTestFinished, vi } from 'vitest'
import {
  FakeCheckoutCom,
  FakeMollie,
  FakePaystack,
  FakeRazorpay,
  FakeSquare,
} from '../../../support/providers/index.ts'
import type { FakeProvider } from '../../../support/providers/index.ts'
import { advanceTime } from '../../../support/world.ts'
import { CHARGES_URL, openShop, ORDER } from '../shop.ts'

export type DialectOptions = Parameters<typeof mollie>[0]

export const returnUrl = (id: string): string => `https://shop.test/orders/${encodeURIComponent(id)}`

/** `token` pays or gets a payment session, and `waitingToken` leaves the payment open. */
const card = (waitingToken: string) => ({ token: 'ok', waitingToken, currency: 'eur' })
const hosted = (currency: string) => ({ token: 'hosted', waitingToken: 'hosted', currency })

export const SETUPS = {
  checkoutCom: { Fake: FakeCheckoutCom, create: checkoutCom, ...card('3ds') },
  mollieCards: {
    Fake: FakeMollie,
    create: (options: DialectOptions) => mollie({ cardTokens: true, ...options }),
    ...card('3ds'),
  },
  square: { Fake: FakeSquare, create: square, ...card('slow') },
  mollie: { Fake: FakeMollie, create: mollie, ...hosted('eur') },
  paystack: { Fake: FakePaystack, create: paystack, ...hosted('ngn') },
  razorpay: { Fake: FakeRazorpay, create: razorpay, ...hosted('inr') },
}
export type Name = keyof typeof SETUPS
export const CARDS = ['checkoutCom', 'mollieCards', 'square'] as const
export const HOSTED = ['mollie', 'paystack', 'razorpay'] as const
export const NAMES = [...CARDS, ...HOSTED]

interface ShopOptions {
  readonly id?: string
  readonly order?: Partial<CheckoutOrder>
  readonly dialect?: Partial<DialectOptions>
  readonly client?: Partial<BillingClientOptions>
  readonly provider?: FakeProvider
}

export function openShopAt<N extends Name>(name: N, options: ShopOptions = {}) {
  const { Fake, create, token, waitingToken, currency } = SETUPS[name]
  const { id = ORDER } = options
  const provider = (options.provider ?? new Fake()) as InstanceType<(typeof SETUPS)[N]['Fake']>
  const order = { amount: 5000, currency, metadata: { email: 'ada@shop.test' }, ...options.order }
  const receipts: unknown[] = []
  const shop = openShop(
    {
      baseUrl: provider.baseUrl,
      credentials: provider.credentials,
      fetch: provider.fetch,
      dialect: create({ returnUrl, ...options.dialect }),
      onSettled: { charge: (outcome) => void (outcome.status === 'succeeded' && receipts.push(outcome.receipt)) },
      ...options.client,
    },
    { order: () => order },
  )
  const warned = vi.spyOn(console, 'warn').mockImplementation(() => {})
  onTestFinished(() => warned.mockRestore())
  const pay = (paymentMethod = token, key = 'click') =>
    shop.pay(paymentMethod, { key, operationId: id, amount: order.amount, currency: order.currency })
  /** Waits first, because the routes reuse a look-up for three seconds. */
  const ask = async (afterMs = 4000) => {
    await advanceTime(afterMs)
    return await shop.send(new Request(`${CHARGES_URL}/-?id=${encodeURIComponent(id)}`))
  }
  return {
    ...shop,
    order,
    provider,
    /** One for each shipment. */
    receipts,
    pay,
    ask,
    readWarnings: () => warned.mock.calls.flat().map(String),
    /** Starts a payment that stays open. */
    begin: () => pay(waitingToken),
    /** Clicks, and pays in the session if there is one. */
    buy: async () => {
      await pay()
      if (provider.payments.length > 0) provider.pay()
      return await ask()
    },
  }
}
