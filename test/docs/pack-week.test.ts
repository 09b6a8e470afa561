/**
 * Takes the sale of packs in docs/addons/credits/ledger.md through the faults that need time. credits.test.ts has the
 * others.
 */
// @module-tag full
import type { Credits } from 'billonce/credits'
import { status } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import { expect, test } from 'vitest'
import { HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { newDatabase } from '../support/postgres.ts'
import { virtualTime } from '../support/world.ts'
import { blocksOf, textOf } from './markdown.ts'
import { Guide } from './stripe-guide.ts'

const PAGE = 'docs/addons/credits/ledger.md'

interface Exports {
  readonly credits: Credits
  getPackOrderId(user: string): Promise<string>
  buyPack(user: { id: string; createdAt: Date }, id: string): Promise<{ url?: string; message?: string }>
}

virtualTime()

test('each paid pack is granted once, without a webhook or a visit', async () => {
  const fake = createStripe({ prices: { price_pack: { amount: 1000, currency: 'eur' } } })
  const { code } = blocksOf(textOf(PAGE), 'ts')[0]!
  const shop = await Guide.start<Exports>({ database: await newDatabase(), fake, page: PAGE, code })
  const createdAt = new Date()
  const click = async (id: string) => shop.exports.buyPack({ id, createdAt }, await shop.exports.getPackOrderId(id))
  const pay = async (user: string) => fake.paySession((await shop.run(click(user))).url ?? '')
  const getAvailable = async (user: string) => (await shop.run(shop.exports.credits.balance(user))).available

  // A lost webhook.
  await pay('anna')
  await shop.advanceTime(10 * MINUTE_MS)
  expect(await getAvailable('anna')).toBe(100_000)

  // A kill during the click, and another after the payment.
  shop.killAfter(/checkout\/sessions$/)
  void click('anna').catch(() => {})
  await shop.runUntil(() => fake.ledger.sessions.length === 2)
  await shop.restart()
  await pay('anna')
  await shop.restart()
  await shop.advanceTime(10 * MINUTE_MS)
  expect(await getAvailable('anna')).toBe(200_000)

  // An hour of errors, for a customer who has just paid and one who has just clicked.
  await pay('ben')
  fake.faults.add(status(503))
  expect((await shop.run(click('carl'))).message).toMatch(/try again/i)
  await shop.advanceTime(HOUR_MS)
  fake.faults.clear()
  await shop.advanceTime(HOUR_MS)
  expect(await getAvailable('ben')).toBe(100_000)

  // A wrong price.
  fake.archivePrice('price_pack')
  expect((await shop.run(click('dora'))).message).toMatch(/contact us/)

  await shop.deliverWebhooks()
  expect(fake.ledger.charges).toHaveLength(3)
  for (const [user, available] of Object.entries({ anna: 200_000, ben: 100_000, carl: 0, dora: 0 }))
    expect(await getAvailable(user), user).toBe(available)
})
