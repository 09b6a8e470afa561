/** The alerts that need PostgreSQL: those of grants, and of the inbox. */
import { createCredits } from 'billonce/credits'
import { createInbox } from 'billonce/inbox'
import { postgresJournal } from 'billonce/postgres'
import pg from 'pg'
import { onTestFinished } from 'vitest'
import { chairs, openShop } from '../../addons/stripe/shop.ts'
import { newDatabase } from '../../support/postgres.ts'
import { defineRows, ORDER } from './row.ts'

async function openDatabase() {
  const server = await newDatabase()
  const pool = new pg.Pool({ connectionString: server.url })
  onTestFinished(() => server.stop())
  onTestFinished(() => pool.end())
  const journal = postgresJournal({ pool, schema: 'billing' })
  await journal.countOpen()

  return {
    pool,
    journal,
    flags: ['--journal', server.url, '--schema', 'billing'],
    values: () => ({ journal: server.url }),
  }
}

/** A pack has shipped once its credit is granted. */
async function openPackShop() {
  const database = await openDatabase()
  const credits = createCredits({ pool: database.pool, schema: 'billing' })
  const shop = openShop({ journal: database.journal, stripe: { prices: { pack: chairs } } })

  function deploy(prices: Record<string, number>, getAccount = () => 'ada'): void {
    const payments = shop.newBackend({ checkout: true, grants: { credits, prices, getAccount } })
    onTestFinished(() => payments.close())
    shop.payments = payments
  }

  async function buy(): Promise<void> {
    const answer = await shop.payments.checkout(ORDER, { stripe: { line_items: [{ price: 'pack', quantity: 1 }] } })
    if (answer.status === 'requires-action') shop.stripe.paySession(answer.url)
    await shop.payments.resume()
  }

  const count = async () => ({
    billed: shop.stripe.ledger.charges.length,
    shipped: (await credits.balance('ada')).available,
  })
  return { ...database, deploy, buy, count, work: () => shop.payments.resume(), rerunJob: buy }
}

function throwBug(): never {
  throw new Error('A bug.')
}

export const GRANT_ROWS = defineRows(openPackShop, [
  {
    name: 'a price is not listed',
    cause: (app) => (app.deploy({}), app.buy()),
    steps: [{ alert: 'callback-due', choose: /^Otherwise, add the price/, before: (app) => app.deploy({ pack: 1 }) }],
    billed: 1,
  },
  {
    name: 'a grant fails',
    cause: (app) => (app.deploy({ pack: 1 }, throwBug), app.buy()),
    steps: [{ alert: 'callback-due', choose: /fix any error/, before: (app) => app.deploy({ pack: 1 }) }],
    billed: 1,
  },
])

/** The inbox is in another schema than the journal. Each successful run of its handler bills and ships. */
async function openInbox() {
  const database = await openDatabase()
  const inbox = createInbox({ pool: database.pool, schema: 'public', onError() {} })
  const handler = { isBroken: true, runs: 0 }
  const source = { name: 'orders', read: () => [{ id: 'evt_1', event: {} }] }
  const endpoint = inbox.events(source, () => (handler.isBroken ? throwBug() : void (handler.runs += 1)))

  async function deliver(): Promise<void> {
    await endpoint(new Request('https://shop.test/hooks', { method: 'POST' }), { account: 'our shop' })
    await inbox.resume()
  }

  return {
    ...database,
    deliver,
    fix: () => (handler.isBroken = false),
    work: () => inbox.resume(),
    rerunJob: deliver,
    count: () => ({ billed: handler.runs, shipped: handler.runs }),
  }
}

export const INBOX_ROWS = defineRows(openInbox, [
  {
    name: 'the handler is fixed',
    cause: (app) => app.deliver(),
    steps: [
      { alert: 'webhook-failing', heed: /Do not rerun/, choose: /^If it is still listed/, before: (app) => app.fix() },
    ],
    billed: 1,
  },
  {
    name: 'the event can never succeed',
    cause: (app) => app.deliver(),
    steps: [{ alert: 'webhook-failing', choose: /^If the event can never/, after: (app) => app.fix() }],
    billed: 0,
  },
])
