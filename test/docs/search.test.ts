/** The clients of the README and of the usage guide, through an outage that outlasts the keys. */
// @module-tag full
import { apiDialect, memoryJournal } from 'billonce'
import { findAlerts, recordEvidence } from 'billonce/admin'
import type { BillingClient } from 'billonce'
import { defineInvoices } from 'billonce/invoices'
import type { Invoices } from 'billonce/invoices'
import { expect, test, vi } from 'vitest'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { advanceTime, settled, virtualTime } from '../support/world.ts'
import { useInvoices } from './invoices.ts'
import { createKillable } from './killable.ts'
import { runBlock } from './run-block.ts'

const { pool } = useInvoices()
virtualTime()

const ID = 'order-991'

interface Row {
  readonly reference?: string
  readonly metadata?: { readonly invoice: string }
  readonly amount?: number
}

/** Keeps keys for a day, and rows forever. */
function createApi() {
  const rows: Row[] = []
  const byKey = new Map<string | null, { row: Row; untilMs: number }>()
  const api = {
    state: 'up' as 'up' | 'down' | 'down-after-next',
    listRows: (id: string) => rows.filter((row) => (row.reference ?? row.metadata?.invoice) === id),
    async fetch(input: RequestInfo | URL, init?: RequestInit): Promise<Response> {
      const request = new Request(input, init)
      const { pathname, searchParams } = new URL(request.url)
      const isUsage = pathname === '/usage'
      if (api.state === 'down') return new Response(null, { status: 503 })
      if (request.method === 'GET')
        return Response.json(api.listRows(searchParams.get(isUsage ? 'reference' : 'invoice') ?? ''))

      const key = request.headers.get('idempotency-key')
      if ((byKey.get(key)?.untilMs ?? 0) < Date.now()) {
        const result = isUsage ? { ok: true } : { status: 'paid' }
        const row = { ...((await request.json()) as Row), ...result, id: `row_${rows.length}` }
        rows.push(row)
        byKey.set(key, { row, untilMs: Date.now() + DAY_MS })
      }

      if (api.state === 'up') return Response.json(byKey.get(key)?.row)
      api.state = 'down'
      return new Response(null, { status: 503 })
    },
  }
  return api
}

/** Leaves one write `unknown`, with a success before it and none after it. */
async function setUp(kind: 'charge' | 'usage', outage: 'down' | 'down-after-next' = 'down') {
  const api = createApi()
  const journal = memoryJournal()
  const shipped: string[] = []
  const scope = {
    createBillingClient: createKillable(journal, (input, init) => api.fetch(input, init)).createBillingClient,
    apiDialect,
    defineInvoices,
    pool,
    Pool: Object,
    postgresJournal() {},
    shipOrder: (id: string) => shipped.push(id),
    process: { env: { BILLING_TOKEN: 'token' } },
  }
  const { billing, invoices } = await runBlock<{ billing: BillingClient; invoices: Invoices }>(
    kind === 'charge' ? 'README.md' : 'docs/guides/worker/usage.md',
    'apiDialect(',
    scope,
    kind === 'charge' ? '{ billing, invoices }' : '{ billing }',
  )

  async function sell(id: string): Promise<void> {
    const sql = `INSERT INTO invoices (id, amount, currency, payment_method) VALUES ($1, 900, 'usd', 'pm_2')
      ON CONFLICT DO NOTHING`
    await pool.query(sql, [id])

    if (kind === 'charge') await settled(invoices.collect(billing, id, { background: true }))
    else await settled(billing.recordUsage({ meter: 'pages', quantity: 3 }, { operationId: id, background: true }))
    await advanceTime(10 * MINUTE_MS)
  }

  await sell('before')
  api.state = outage
  await sell(ID)
  vi.setSystemTime(Date.now() + 30 * HOUR_MS)
  await advanceTime(10 * MINUTE_MS)
  api.state = 'up'

  const listAlerts = async () => (await settled(findAlerts(journal))).map(({ reason }) => reason)
  expect(await listAlerts()).toEqual(['unknown'])
  return { api, billing, listAlerts, sell, shipped }
}

test.for([
  ['charge', 'never arrived', 'down'],
  ['charge', 'lost its response', 'down-after-next'],
  ['usage', 'never arrived', 'down'],
  ['usage', 'lost its response', 'down-after-next'],
] as const)('bills once after 30 hours of outage, if the %s has %s', async ([kind, , outage]) => {
  const { api, listAlerts, sell, shipped } = await setUp(kind, outage)

  await sell('after')

  expect(api.listRows(ID)).toHaveLength(1)
  expect(shipped.filter((id) => id === ID)).toHaveLength(kind === 'charge' ? 1 : 0)
  expect(await listAlerts()).toEqual([])
})

test.for([
  ['amount = 2500', [{ amount: 2500 }]],
  ["status = 'paid'", []],
] as const)('an invoice that support has changed to %s is charged as it is now', async ([columns, rows]) => {
  const { api, listAlerts, sell } = await setUp('charge')
  await pool.query(`UPDATE invoices SET ${columns} WHERE id = $1`, [ID])

  await sell('after')

  expect(api.listRows(ID)).toMatchObject(rows)
  expect(await listAlerts()).toEqual([])
})

test('usage whose result support has recorded is not sent again', async () => {
  const { api, billing, sell } = await setUp('usage')
  const decision = { source: 'decision', by: 'Ada', why: 'billed by hand', found: 'not-applied' } as const
  await settled(recordEvidence(billing, { kind: 'usage', operationId: ID }, decision))

  await sell('after')

  expect(api.listRows(ID)).toEqual([])
})
