/** Runs the backend of examples/checkout without a browser. */
import { DatabaseSync } from 'node:sqlite'
import { memoryJournal } from 'billonce'
import { stripePayments } from 'billonce/stripe'
import type { StripePayments, StripePaymentsOptions } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import { expect, onTestFinished, test, vi } from 'vitest'
import { textOf } from '../markdown.ts'
import { runModule } from '../stripe-guide.ts'

interface Shop {
  readonly payments: StripePayments
  redirectToHostedPage(id: string): Promise<Response>
}

test.for([
  ['deleted', "DELETE FROM orders WHERE id = 'changed'"],
  ['paid by transfer', "UPDATE orders SET paid = total WHERE id = 'changed'"],
] as const)('reports a payment whose order was %s, and no other', async ([, change]) => {
  const fake = createStripe()
  const database = new DatabaseSync(':memory:')
  database.exec(`CREATE TABLE orders (id TEXT, total INTEGER, paid INTEGER, paid_by TEXT);
    INSERT INTO orders VALUES ('kept', 4800, 0, NULL), ('changed', 4800, 0, NULL)`)
  const modules = {
    'node:sqlite': {
      DatabaseSync: function open() {
        return database
      },
    },
    'billonce/stripe': {
      stripePayments: (options: StripePaymentsOptions) =>
        stripePayments({ ...options, journal: memoryJournal(), fetch: fake.fetch }),
    },
  }
  const error = vi.fn<(message: string) => void>()
  const globals = { process: { env: { STRIPE_SECRET_KEY: 'sk_test_1' } }, console: { error } }
  const shop = runModule<Shop>(textOf('examples/checkout/shop.ts'), modules, globals)
  onTestFinished(() => shop.payments.close())
  const pages = [await shop.redirectToHostedPage('kept'), await shop.redirectToHostedPage('changed')]

  database.exec(change)
  for (const { headers } of pages) fake.paySession(headers.get('location') ?? '')
  await shop.payments.resume()

  expect(database.prepare('SELECT id, paid FROM orders WHERE paid_by IS NOT NULL').all()).toEqual([
    { id: 'kept', paid: 4800 },
  ])
  expect(error.mock.calls).toEqual([[expect.stringMatching(/pi_\w+ .* changed\b/)]])
})
