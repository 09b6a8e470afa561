/** Follows "Change your provider" of docs/production/moving.md, from Mollie to Razorpay on one journal. */
import { createBillingClient, memoryJournal, NotFoundError } from 'billonce'
import { checkoutRoutes, checkoutWebhook, mollie, razorpay } from 'billonce/checkout'
import { expect, onTestFinished, test, vi } from 'vitest'
import { FakeMollie, FakeRazorpay, respondWith } from '../support/providers/index.ts'
import type { FakeProvider } from '../support/providers/index.ts'
import { advanceTime, settled, virtualTime } from '../support/world.ts'
import { clickPay, ORDER, PRICE, WEBHOOK_URL } from './card-shop.ts'

virtualTime()

test.for(['no', 'an expired'])('moves an order with %s try', async (kind) => {
  const { old, next, move, parcels } = setUp()
  if (kind !== 'no') await old.click().then(() => old.fake.expire())
  await move()
  expect(await old.click()).toContain('unknown-order')
  await next.click()
  await next.pay()
  expect(parcels).toEqual([next.fake.latest.id])
})

test.for(['open', 'paid', 'unreachable'])('keeps an order whose try is %s at the old provider', async (state) => {
  const { old, next, move, parcels } = setUp()

  await old.click()
  if (state === 'paid') old.fake.pay()
  if (state === 'unreachable') old.fake.onGet = respondWith(503)
  await move()
  old.fake.onGet = undefined
  await next.click()
  await old.pay()
  expect(next.fake.requests).toEqual([])
  expect(parcels).toEqual([old.fake.latest.id])
})

test('without a new scope, an order with an earlier try is locked, and the log links to the steps', async () => {
  const log = vi.spyOn(console, 'error').mockImplementation(() => {})
  onTestFinished(() => log.mockRestore())
  const { old, next, move } = setUp('shop')

  await old.click()
  old.fake.expire()
  await move()
  await next.click()
  expect(next.fake.payments).toEqual([])
  expect(log.mock.calls.join()).toMatch(/change.your.provider/i)
})

function setUp(newScope = 'shop/razorpay') {
  const journal = memoryJournal()
  const parcels: string[] = []
  let provider: FakeProvider | undefined
  const serve = (fake: FakeProvider, dialect: ReturnType<typeof mollie>, scope: string) => {
    const { baseUrl, credentials, fetch } = fake
    const billing = createBillingClient({
      baseUrl,
      credentials,
      fetch,
      dialect,
      scope,
      journal,
      onSettled: {
        charge(outcome) {
          if (outcome.status === 'succeeded') parcels.push(outcome.receipt.id)
        },
      },
    })
    onTestFinished(() => billing.close({ withinMs: 0 }))
    const routes = checkoutRoutes(billing, {
      order: () => (provider === fake ? { amount: PRICE, currency: 'usd' } : undefined),
    })
    const webhook = checkoutWebhook(billing, { onUnknownPayment() {} })
    const pay = async (): Promise<void> => {
      fake.pay()
      await settled(webhook.handle(fake.createWebhook(WEBHOOK_URL)))
    }
    return { fake, routes, pay, click: () => settled(clickPay(routes)) }
  }
  const old = serve(new FakeMollie(), mollie({ returnUrl: () => 'https://shop.example' }), 'shop')
  const next = serve(new FakeRazorpay(), razorpay(), newScope)
  provider = old.fake
  const move = async (): Promise<void> => {
    provider = undefined
    await advanceTime(60_000)
    const canMove = old.routes.refresh(ORDER).then(
      ({ status }) => status === 'rejected',
      (error: unknown) => error instanceof NotFoundError,
    )
    provider = (await settled(canMove)) ? next.fake : old.fake
  }
  return { old, next, move, parcels }
}
