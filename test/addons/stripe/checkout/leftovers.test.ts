/** What an earlier payment attempt or session leaves behind must not disturb the order's current one. */
import { loseRequest } from 'billonce/testing'
import { expect, test } from 'vitest'
import { advanceTime, virtualTime } from '../../../support/world.ts'
import { MINUTE_MS, THREE_D_SECURE, VISA } from '../guarantees/actions.ts'
import { listPayable } from '../simulation/payable.ts'
import { HostedShop, TWO_PACKS } from './hosted-shop.ts'

virtualTime()

/** `failures` has what was still payable at each call of `onFailed`. */
function setUp() {
  const failures: string[][] = []
  const onFailed = (): unknown => failures.push(listPayable(shop.stripe, shop.urls))
  const shop: HostedShop = new HostedShop({}, { onFailed, onExpired() {} })
  const resume = async (): Promise<void> => {
    await advanceTime(5 * MINUTE_MS)
    await shop.step(shop.payments.resume())
  }
  return { shop, failures, resume }
}

test('runs onFailed for an unanswered card before a session is handed out', async () => {
  const { shop, failures, resume } = setUp()
  shop.stripe.faults.add(loseRequest({ kind: 'confirm' }))

  expect(await shop.payByCard(VISA)).toBe('checking')

  shop.stripe.faults.clear()
  expect(await shop.checkout()).toEqual({ status: 'checking' })

  shop.pay(await shop.open(), THREE_D_SECURE)
  await resume()
  expect(failures).toEqual([[]])
})

test('expires the session before onFailed runs for a card that could not replace it', async () => {
  const { shop, failures, resume } = setUp()
  await shop.open()
  shop.stripe.faults.add(loseRequest())
  expect(await shop.payByCard(VISA)).toBe('checking')
  shop.stripe.faults.clear()
  await resume()
  expect(failures).toEqual([[]])
})

test('lists nothing for a late webhook about the 3-D Secure of a replaced session', async () => {
  const shop = new HostedShop({ linksIntentEarly: false })
  shop.pay(await shop.open(), THREE_D_SECURE)
  await shop.open({ stripe: TWO_PACKS })
  const { length } = shop.stripe.ledger.requests
  const late = shop.stripe.events.filter(({ type }) => type === 'payment_intent.requires_action')
  expect(await shop.deliver(late)).toEqual([200])
  expect(shop.stripe.ledger.requests.length - length).toBe(1)
})
