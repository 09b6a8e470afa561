/** `billonce show` for an order that has a session. */
import { sqliteJournal } from 'billonce/stores/sqlite'
import { startServer } from 'billonce/testing/server'
import { expect, onTestFinished, test } from 'vitest'
import { billonce, temporaryFolder } from '../../../cli/cli.ts'
import { DEBIT, ID } from '../guarantees/actions.ts'
import { chairs, openShop } from '../shop.ts'

test("billonce show prints a Checkout Session's stored and live state, but never its URL", async () => {
  const folder = temporaryFolder()
  const path = folder.file('journal.sqlite')
  const shop = openShop({
    journal: sqliteJournal({ path }),
    stripe: { prices: { price_pack: chairs } },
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

  await shop.payments.checkout(ID, { stripe: { line_items: [{ price: 'price_pack', quantity: 1 }] } })
  const id = shop.stripe.ledger.sessions[0]?.id ?? ''
  expect(await show()).toContain(id)
  expect(await showLive()).toMatch(/Stripe says now: .*open/)
  const intent = shop.stripe.paySession(id, DEBIT).intent?.id ?? ''
  expect(await showLive()).toMatch(/Stripe says now: .*processing/)
  shop.stripe.settle(intent)
  expect(await showLive()).toMatch(/Stripe says now: it is paid.*onPaid has not finished/)
  await shop.payments.find(ID)
  expect(await show()).toMatch(new RegExp(`${intent}.*it is paid`))
})
