/** `billonce show` for an order that has a session. */
// @module-tag full
import { sqliteJournal } from 'billonce/stores/sqlite'
import { startServer } from 'billonce/testing/server'
import { expect, onTestFinished, test } from 'vitest'
import { billonce, temporaryFolder } from '../../../cli/cli.ts'
import { DEBIT, ID } from '../guarantees/actions.ts'
import { chairs, openShop } from '../shop.ts'
import { PLAN } from './hosted-shop.ts'
import { checkoutInAnyMode } from './any-mode.ts'

async function setUp() {
  const folder = temporaryFolder()
  const path = folder.file('journal.sqlite')
  const shop = openShop({
    journal: sqliteJournal({ path }),
    stripe: { prices: { price_pack: chairs, price_plan: { ...chairs, interval: 'month' } } },
    backend: { checkout: true },
  })
  const server = await startServer(shop.stripe)
  onTestFinished(async () => {
    await Promise.all([server.close(), shop.journal.close()])
    folder.remove()
  })
  const show = async (...flags: string[]): Promise<string> => {
    const { stdout, stderr } = await billonce(['show', ID, '-j', path, ...flags], {
      env: { STRIPE_SECRET_KEY: 'sk_test_1' },
    })
    expect(stdout + stderr).not.toContain('/c/pay/')
    return (stdout + stderr).replaceAll(/\s+/g, ' ')
  }
  const showLive = async (): Promise<string> => await show('--ask-stripe', '--base-url', server.url)
  return { shop, show, showLive }
}

test("billonce show prints a Checkout Session's stored and live state, but never its URL", async () => {
  const { shop, show, showLive } = await setUp()

  await shop.payments.checkout(ID, { stripe: { line_items: [{ price: 'price_pack', quantity: 1 }] } })
  const id = shop.stripe.ledger.sessions[0]?.id ?? ''
  expect(await show()).toContain(id)
  expect(await showLive()).toMatch(/Stripe says now: .*open/)

  const intent = shop.stripe.paySession(id, DEBIT).intent?.id ?? ''
  expect(await showLive()).toMatch(/Stripe says now: .*processing/)

  shop.stripe.settle(intent)
  expect(await showLive()).toMatch(/Stripe says now: it is paid.*onPaid/)

  await shop.payments.find(ID)
  expect(await show()).toMatch(new RegExp(`${intent}.*it is paid`))
})

test('billonce show does not call a session unpaid while its subscription is alive', async () => {
  const { shop, show, showLive } = await setUp()
  await checkoutInAnyMode(shop.payments, ID, { stripe: PLAN, customer: 'cus_1' })
  const { intent, session } = shop.stripe.paySession(shop.stripe.ledger.sessions[0]?.id ?? '', DEBIT)
  expect(await showLive()).toMatch(/Stripe says now: its subscription has started/)
  shop.stripe.settle(intent?.id ?? '', 'failed')
  await shop.payments.find(ID)
  expect(await show()).toContain(`${session.subscription} is still active`)
})
