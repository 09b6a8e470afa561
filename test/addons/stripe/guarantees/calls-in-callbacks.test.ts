/** A call for an order from inside that order's own callback never waits for itself. */
import { InvalidInputError, memoryJournal } from 'billonce'
import { postgresJournal } from 'billonce/postgres'
import type { StripePayments, StripePaymentsOptions } from 'billonce/stripe'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest'
import { newDatabase } from '../../../support/postgres.ts'
import type { PostgresServer } from '../../../support/postgres.ts'
import { settled, virtualTime } from '../../../support/world.ts'
import { PACK, PLAN } from '../checkout/hosted-shop.ts'
import { chairs, openShop } from '../shop.ts'
import { DEBIT, ID, saveCard, VISA } from './actions.ts'
import { checkoutInAnyMode } from '../checkout/any-mode.ts'

vi.setConfig({ testTimeout: 60_000, hookTimeout: 60_000 })

let server: PostgresServer
let pool: pg.Pool
let scopes = 0
beforeAll(async () => {
  server = await newDatabase()
  pool = new pg.Pool({ connectionString: server.url, max: 8 })
})
afterAll(async () => {
  await pool.end()
  await server.stop()
})

type Name = 'onPaid' | 'onFailed' | 'onExpired'

/** A shop with all three callbacks, of which `name` makes `call` once. `results` gets what that returns or throws. */
function setUp(kind: 'postgres' | 'memory', name: Name, call: (payments: StripePayments) => unknown) {
  const results: unknown[] = []
  let isCalled = false
  const backend: Partial<StripePaymentsOptions> = {
    scope: `shop-${++scopes}/test`,
    checkout: true,
    onExpired: () => {},
    async [name]() {
      if (isCalled) return
      isCalled = true
      results.push(await Promise.resolve(call(shop.payments)).catch((error: unknown) => error))
    },
  }
  const shop = openShop({
    stripe: { prices: { price_pack: chairs, price_plan: { ...chairs, interval: 'month' } } },
    journal: kind === 'postgres' ? postgresJournal({ pool, allowFsyncOff: true }) : memoryJournal(),
    backend,
  })
  /** Opens a session, and ends it so that the callback runs. */
  const trigger = async (params: typeof PACK | typeof PLAN = PACK): Promise<void> => {
    const { stripe, payments } = shop
    await checkoutInAnyMode(payments, ID, { stripe: params, customer: 'cus_1' })
    const id = stripe.ledger.sessions[0]?.id ?? ''
    if (name === 'onExpired') {
      const init = { method: 'POST', headers: { authorization: 'Bearer sk_test_1' } }
      await stripe.fetch(`https://api.stripe.com/v1/checkout/sessions/${id}/expire`, init)
    } else stripe.paySession(id, name === 'onPaid' ? VISA : DEBIT)
    if (name === 'onFailed') stripe.settle(stripe.sessionIntent(id)?.id ?? '', 'failed')
    await payments.resume()
  }
  return { shop, results, trigger }
}

const cancel = (payments: StripePayments): Promise<string> => payments.cancel(ID)
const checkout = (payments: StripePayments): Promise<unknown> =>
  payments.checkout(ID, { stripe: PACK, customer: 'cus_1' })

describe('on PostgreSQL', { tags: 'full' }, () => {
  // Each takes ten real seconds, which the callback's transaction has to survive.
  test.concurrent.each([
    ['cancel', 'onExpired', cancel],
    ['cancel', 'onFailed', cancel],
    ['checkout', 'onFailed', checkout],
  ] as const)('%s in %s throws, says where to call it, and works there', async (_, name, call) => {
    const { shop, results, trigger } = setUp('postgres', name, call)
    await trigger()
    expect(results).toEqual([expect.any(InvalidInputError)])
    expect(String(results)).toContain(`after ${name} has returned`)
    await expect(call(shop.payments)).resolves.toBeDefined()
  })

  test('calls that change nothing work in onPaid, and so does a refund', async () => {
    const { results, trigger } = setUp('postgres', 'onPaid', (payments) =>
      Promise.all([cancel(payments), checkout(payments), payments.find(ID), payments.refund(ID, { id: 'sold-out' })]),
    )
    await trigger()
    expect(results).toMatchObject([['paid', { status: 'paid' }, { status: 'paid' }, { status: 'refunded' }]])
  })

  test('find in onFailed reports what has changed at Stripe, and leaves the write to a later call', async () => {
    const { shop, results, trigger } = setUp('postgres', 'onFailed', async (payments) => {
      shop.stripe.cancelSubscription(shop.stripe.ledger.subscriptions[0]?.id ?? '')
      return await payments.find(ID)
    })
    await trigger(PLAN)
    expect(results).toEqual([{ status: 'declined', code: 'not-paid' }])
    expect(await cancel(shop.payments)).toBe('canceled')
    expect(shop.errors).toEqual([])
  })

  test('a cancel that the callback does not await goes through, even if the callback works on', async () => {
    let canceling: Promise<string> | undefined
    const { trigger } = setUp('postgres', 'onExpired', async (payments) => {
      canceling = cancel(payments)
      await new Promise((resolve) => setTimeout(resolve, 1200))
    })
    await trigger()
    expect(await canceling).toBe('canceled')
  })

  test('a cancel from elsewhere waits for a slow callback, which may cancel another order', async () => {
    let isRunning = false
    const { shop, results, trigger } = setUp('postgres', 'onExpired', async (payments) => {
      isRunning = true
      await new Promise((resolve) => setTimeout(resolve, 800))
      return await payments.cancel('another order')
    })
    const triggered = trigger()

    await vi.waitUntil(() => isRunning, { timeout: 30_000, interval: 10 })
    const [canceled] = await Promise.all([cancel(shop.payments), triggered])
    expect(canceled).toBe('canceled')
    expect(results).toEqual(['canceled'])
  })
})

describe('without transactions', () => {
  virtualTime()

  test('cancel works in onExpired, and does not wait for it', async () => {
    const { results, trigger } = setUp('memory', 'onExpired', (payments) =>
      // A call that waits for the callback gives up after five seconds, and so loses this race.
      Promise.race([cancel(payments), new Promise((resolve) => setTimeout(resolve, 4000))]),
    )
    await settled(trigger())
    expect(results).toEqual(['canceled'])
  })

  test('a charge in onFailed pays the order, and onPaid follows', async () => {
    const { shop, results, trigger } = setUp('memory', 'onFailed', (payments) =>
      payments.charge(ID, { ...chairs, customer: 'cus_1', paymentMethod: saveCard(shop, VISA) }),
    )
    await settled(trigger())
    await vi.waitFor(() => {
      expect(results).toMatchObject([{ status: 'paid' }])
      expect(shop.told).toEqual([ID])
    })
  })

  test('checkout in onFailed gets checking beside onExpired, and onError says why', async () => {
    const { shop, results, trigger } = setUp('memory', 'onFailed', checkout)
    await settled(trigger())
    expect(results).toEqual([{ status: 'checking' }])
    expect(shop.errors.map(String)).toEqual([expect.stringContaining('only after onFailed has returned')])
  })
})
