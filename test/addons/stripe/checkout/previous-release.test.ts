/** The previous release shares the journal during a deploy. Each version finishes what the other has begun. */
// @module-tag full
import type { CheckoutParams, StripePayments } from 'billonce/stripe'
import { loseResponse } from 'billonce/testing'
import { beforeAll, beforeEach, describe, expect, test } from 'vitest'
import { hasReleases, PREVIOUS_RELEASE } from '../../../support/releases.ts'
import { advanceTime, virtualTime } from '../../../support/world.ts'
import { DAY_MS, DEBIT, HOUR_MS, ID, listIntents, MINUTE_MS, VISA } from '../guarantees/actions.ts'
import { createJournal } from '../simulation/database.ts'
import { loadPayments } from '../simulation/releases.ts'
import type { CreatePayments } from '../simulation/releases.ts'
import { HostedShop, PACK, PLAN } from './hosted-shop.ts'

virtualTime()

const isAvailable = hasReleases()
let createPrevious: CreatePayments
/** The last release that made placeholder payments. */
let createWithPlaceholders: CreatePayments
beforeAll(async () => {
  if (!isAvailable) return
  createPrevious = await loadPayments(PREVIOUS_RELEASE)
  createWithPlaceholders = await loadPayments('0.4.0')
}, 120_000)
beforeEach(({ skip }) => skip(!isAvailable, 'This clone lacks the released commits.'))

/** Two processes on one journal, which record their callbacks in `calls`. */
function setUp(params: Partial<CheckoutParams> = {}, createOld = createPrevious) {
  const calls: string[] = []
  const callbacks = {
    onPaid: () => calls.push('paid'),
    onExpired: () => calls.push('expired'),
    onFailed: () => calls.push('failed'),
  }
  const shop = new HostedShop({}, callbacks)
  shop.replaceJournal(createJournal(40 * DAY_MS))
  shop.defaults = { ...shop.defaults, createdAt: new Date(), ...params }
  const previous: StripePayments = createOld({
    scope: 'shop/test',
    secretKey: 'sk_test_1',
    returnUrl: 'https://shop.example/thanks',
    journal: shop.journal,
    fetch: shop.stripe.fetch,
    checkout: true,
    order: () => undefined,
    onError: () => {},
    ...callbacks,
  })
  return { shop, calls, versions: { previous, current: shop.payments } }
}

describe.each<[string, Partial<CheckoutParams>]>([
  ['a subscription', { stripe: PLAN }],
  ['an embedded form', { stripe: { ...PACK, ui_mode: 'embedded_page' } }],
  ['a session with a lifetime', { lifetimeMs: 30 * MINUTE_MS }],
])('%s', (_, params) => {
  describe.each([
    ['previous', 'current'],
    ['current', 'previous'],
  ] as const)('that the %s version has begun', (first, second) => {
    test('is created once after a lost response, and expires', async () => {
      const { shop, calls, versions } = setUp(params)
      shop.stripe.faults.add(loseResponse({ kind: 'create-session' }))

      await shop.checkout({}, versions[first])
      shop.stripe.faults.clear()
      expect(await shop.open({}, versions[second])).toBe(await shop.open({}, versions[first]))

      await advanceTime(25 * HOUR_MS)
      await shop.step(versions[first].resume())
      await shop.step(versions[second].resume())
      expect(shop.stripe.ledger.sessions).toHaveLength(1)
      expect(calls).toEqual(['expired'])
    })

    test.each([
      ['succeeded', 'paid'],
      ['failed', 'failed'],
    ] as const)('has a debit that has %s', async (result, call) => {
      const { shop, calls, versions } = setUp(params)

      const url = await shop.open({}, versions[first])
      shop.pay(url, DEBIT)
      await shop.step(versions[first].find(ID))
      shop.finish(url, result)
      await shop.step(versions[second].resume())
      await shop.step(versions[first].resume())
      expect(calls).toEqual([call])
    })
  })
})

describe('after a create that Stripe has rejected', () => {
  const ARCHIVED = { line_items: [{ price: 'price_gone', quantity: 1 }] }

  test('the note of the release 0.4.0 leads to no placeholder payment', async () => {
    const { shop, calls, versions } = setUp({}, createWithPlaceholders)

    await shop.checkout({ stripe: ARCHIVED }, versions.previous)
    expect(JSON.stringify(await shop.journal.list({}, 10))).toContain('unusedKey')

    const url = await shop.open()
    expect(listIntents(shop.shop)).toEqual([])

    shop.pay(url)
    await shop.runCron()
    expect(calls).toEqual(['paid'])
    expect(shop.shop.errors).toEqual([])
  })

  test.each(['kept', 'lost', 'lost and rebuilt'])(
    'its placeholder payment is left alone if the journal is %s',
    async (journal) => {
      const { shop, calls, versions } = setUp({}, createWithPlaceholders)

      await shop.checkout({ stripe: ARCHIVED }, versions.previous)
      await shop.checkout({ stripe: ARCHIVED }, versions.previous)
      const [placeholder = ''] = listIntents(shop.shop)
      await advanceTime(MINUTE_MS)
      if (journal !== 'kept') shop.replaceJournal(createJournal())
      if (journal === 'lost and rebuilt') await shop.step(shop.payments.restore({ since: 0 }))
      await shop.deliver()
      expect(await shop.payByCard(VISA)).toBe('succeeded')

      await shop.runCron()
      expect(shop.stripe.intent(placeholder)).toMatchObject({ amount: 1000, status: 'requires_payment_method' })
      expect(shop.stripe.ledger.charges).toHaveLength(1)
      expect(calls).toEqual(['paid'])
      expect(shop.shop.errors).toEqual([])
    },
  )
})
