/** Books each sale once, and collects the reports of stuck sales. docs/recipes/offline-till.md has the tables. */
import { Hono } from 'hono'
import { cors } from 'hono/cors'
import { Pool } from 'pg'
import type { Sale } from './api.ts'
import { authenticate } from './your-code.ts'

export const pool = new Pool({ connectionTimeoutMillis: 30_000, keepAlive: true, keepAliveInitialDelayMillis: 10_000 })
pool.on('error', console.error)
export const app = new Hono()
const exposeHeaders = ['Retry-After', 'Date', 'Idempotent-Replayed', 'Idempotent-Stored']
app.use('/v1/*', cors({ origin: 'https://app.example.com', exposeHeaders }))

export async function bookSale(account: string, key: string, { total, soldAt, debtor }: Sale) {
  if (!Number.isInteger(total) || total < 1) return { success: false, error: 'invalid' }
  const sql = `WITH sale AS (
      INSERT INTO sales (account, request_key, total, sold_at) VALUES ($1, $2, $3, $4)
      ON CONFLICT (account, request_key) DO NOTHING RETURNING id)
    INSERT INTO debts (sale_id, debtor) SELECT id, $5 FROM sale WHERE $5::text IS NOT NULL`
  await pool.query(sql, [account, key, total, soldAt, debtor])
  const { rows } = await pool.query('SELECT id FROM sales WHERE account = $1 AND request_key = $2', [account, key])
  return { success: true, id: rows[0].id }
}

app.post('/v1/sales', async (c) => {
  const account = await authenticate(c.req.raw) // from the token, never from the body
  if (!account) return c.body(null, 401)
  const key = c.req.header('Idempotency-Key')
  if (!key) {
    console.error(`${c.req.path} has no Idempotency-Key. Check that your proxy forwards the header.`)
    return c.body(null, 425) // the app keeps the sale, and retries it
  }
  const result = await bookSale(account, key, await c.req.json())
  return c.json(result, result.success ? 200 : 422)
})

app.post('/v1/reports', async (c) => {
  const reporter = await authenticate(c.req.raw)
  if (!reporter) return c.body(null, 401)
  const reports = await c.req.json<{ key: string; alert: { scope: string }; request: object }[]>()
  const booked = []
  for (const { key, alert, request } of reports) {
    const account = alert.scope.replace(/\/live$/, '') // the sale's cashier, who may not be the reporter
    const sql = `INSERT INTO reports (account, request_key, reported_by, alert, request) VALUES ($1, $2, $3, $4, $5)
      ON CONFLICT (account, request_key) DO UPDATE SET alert = $4`
    await pool.query(sql, [account, key, reporter, alert, request])
    const { rows } = await pool.query('SELECT id FROM sales WHERE account = $1 AND request_key = $2', [account, key])
    if (rows[0]) booked.push({ scope: alert.scope, key, id: rows[0].id })
  }
  return c.json({ booked })
})

// For your support tool, with a row of the view `stuck`.
type StuckSale = { account: string; request_key: string; request: { body: Sale } }
export function repairSale(row: StuckSale, fix: Partial<Sale>) {
  return bookSale(row.account, row.request_key, { ...row.request.body, ...fix })
}
