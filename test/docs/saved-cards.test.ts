/** Runs the job for saved cards in docs/stripe.md against the fake Stripe. card-week.test.ts runs its backend. */
import { expect, test, vi } from 'vitest'
import { openShop } from '../addons/stripe/shop.ts'
import { blocksOf, textOf } from './markdown.ts'
import { runModule } from './stripe-guide.ts'

test('the rent job charges once, and reports a decline', async () => {
  const { payments, stripe } = openShop()
  const reportUnpaid = vi.fn()
  type Job = { chargeRent: (id: string, customer: string, card: string, createdAt: Date) => Promise<void> }
  const code = blocksOf(textOf('docs/stripe.md'), 'ts').find((block) => block.code.includes('chargeRent'))?.code ?? ''
  const { chargeRent } = runModule<Job>(code, {}, { payments, reportUnpaid })
  const card = stripe.saveCard('pm_card_visa', 'cus_1')
  for (const _ of [1, 2]) await chargeRent('rent-7:2026-12', 'cus_1', card, new Date())
  await chargeRent('rent-8:2026-12', 'cus_2', stripe.saveCard('pm_card_chargeDeclined', 'cus_2'), new Date())
  expect(stripe.ledger.charges).toMatchObject([{ amount: 90_000 }])
  expect(reportUnpaid.mock.calls).toEqual([['rent-8:2026-12', 'generic_decline']])
})
