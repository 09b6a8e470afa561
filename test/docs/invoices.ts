/** The tables of the worker guide and the checkout guide, on PGlite, which also works in virtual time. */
import type { PGlite } from '@electric-sql/pglite'
import { defineInvoices } from 'billonce/invoices'
import type { Invoices } from 'billonce/invoices'
import { beforeAll, beforeEach } from 'vitest'
import { getEmptyPglite } from '../support/pglite.ts'
import { blocksOf, readFile } from './markdown.ts'
import { runBlock } from './run-block.ts'

const WORKER_GUIDE = 'docs/guides/worker/invoices.md'

/** Each test starts with the open invoice `order-991` over $50, and an order with the same ID and price. */
export function useInvoices(checkoutPage = 'docs/guides/checkout/browser-checkout.md') {
  const pages = [WORKER_GUIDE, checkoutPage]
  let pglite: PGlite
  beforeAll(async () => {
    pglite = await getEmptyPglite()
    for (const { code } of blocksOf(pages.map(readFile).join('\n'), 'sql')) await pglite.exec(code)
  }, 120_000)
  beforeEach(async () => {
    await pglite.exec(`TRUNCATE invoices, orders;
      INSERT INTO invoices (id, amount, currency, payment_method) VALUES ('order-991', 5000, 'usd', 'pm_1');
      INSERT INTO orders VALUES ('order-991', 5000, 'usd')`)
  })

  /** Like the method of `pg`. */
  async function query(sql: string, values?: unknown[]) {
    const { rows, affectedRows } = await pglite.query<Record<string, unknown>>(sql, values)
    return { rows, rowCount: affectedRows || rows.length }
  }
  const pool = { query, end() {} }

  /** Returns the worker guide's `invoices`, without its client. */
  const defineGuideInvoices = (functions: object) =>
    runBlock<Invoices>(WORKER_GUIDE, 'defineInvoices(', { ...functions, defineInvoices, pool }, 'invoices', (code) =>
      code.slice(code.indexOf('const invoices'), code.indexOf('const billing')),
    )

  return {
    pool,
    defineGuideInvoices,
    /** @param columns such as `amount = 2500` */
    updateInvoice: (columns: string) => query(`UPDATE invoices SET ${columns}`),
    readInvoice: async () => (await query('SELECT * FROM invoices')).rows[0],
  }
}
