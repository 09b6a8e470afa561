/** A shop with payment sessions: a fake provider over HTTP, server processes on one journal, and a page's requests. */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { findAlerts, prune } from 'billonce/admin'
import type { JournalStore } from 'billonce/extend'
import { postgresJournal } from 'billonce/postgres'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { Pool } from 'pg'
import { expect, onTestFinished, test } from 'vitest'
import { listen } from '../../examples/card-checkout/serve.ts'
import { removeTree } from '../support/files.ts'
import { FakeMollie, FakeRazorpay } from '../support/providers/index.ts'
import { repeatWhileChecking, SOON, startServer } from './checkout-setup.ts'
import type { ServerOptions } from './programs/checkout-server.ts'
import { createSessionCheckout } from './programs/session-routes.ts'
import type { SessionProvider } from './programs/session-routes.ts'

export const ORDER = 'order-991'
export const AMOUNT = 4800
const DAY_MS = 86_400_000

/** @param postgresUrl without it, the journal is a new SQLite file */
export async function openShop(name: SessionProvider['name'], postgresUrl?: string) {
  const { app, url: providerUrl, close } = await listen()
  const provider = new (name === 'mollie' ? FakeMollie : FakeRazorpay)({ baseUrl: providerUrl })
  /** The amounts of the orders whose cart has changed. */
  const amounts = new Map<string, number>()
  /** One payment ID for each run of the handler. */
  const parcels: string[] = []
  /** The IDs of the sessions that a page has received. */
  const handedOut = new Set<string>()
  app.get('/shop/orders/:id', (req, res) => res.json({ amount: amounts.get(req.params.id) ?? AMOUNT, currency: 'eur' }))
  app.post('/shop/parcels/:id', (req, res) => {
    parcels.push(req.params.id)
    res.sendStatus(204)
  })
  app.use(async (req, res) => {
    const { method } = req
    const init = { method, headers: req.headers as Record<string, string>, body: (await text(req)) || null }
    const response = await provider.fetch(providerUrl + req.url, init)
    res.status(response.status).json(await response.json())
  })

  const folder = mkdtempSync(join(tmpdir(), 'billonce-sessions-'))
  const database = postgresUrl ?? join(folder, 'journal.sqlite')
  const pool = postgresUrl ? new Pool({ connectionString: postgresUrl }) : undefined
  const journal: JournalStore = pool ? postgresJournal({ schema: 'billonce', pool }) : sqliteJournal({ path: database })
  const sessions = { name, credentials: provider.credentials }
  /** An operator's client, which only inspects and prunes. */
  const { billing } = createSessionCheckout(providerUrl, journal, sessions)
  onTestFinished(async () => {
    await billing.close()
    await journal.close()
    await pool?.end()
    close()
    removeTree(folder)
  })

  /** Resolves to a summary, such as `200 succeeded`, `503 checking` or `session order_1`. */
  const summarize = async (response: Response): Promise<string> => {
    const { status, code, error, nextAction } = await response.json()
    if (status !== 'requires_action') return `${response.status} ${error?.code ?? code ?? status}`
    const id = provider.find(nextAction.url ?? nextAction.data.order_id)?.id ?? 'that the provider does not have'
    handedOut.add(id)
    return `session ${id}`
  }
  const start = async (options: Partial<ServerOptions> = {}) => {
    const { url, exited, kill } = await startServer({ providerUrl, database, sessions, ...options })
    const post = (key: string, { order = ORDER, amount = amounts.get(order) ?? AMOUNT }: Click): Promise<string> =>
      fetch(`${url}/billing/charges`, {
        method: 'POST',
        headers: { 'content-type': 'application/json', 'idempotency-key': key },
        body: JSON.stringify({ operationId: order, amount, currency: 'eur', paymentMethod: 'hosted' }),
      }).then(summarize)
    return {
      exited,
      kill,
      click: (key: string, click: Click = {}) => repeatWhileChecking(() => post(key, click)),
      find: (order = ORDER) => fetch(`${url}/billing/charges/${order}`).then(summarize),
      /** Resolves to the status that `refresh` has returned. */
      sendWebhook: async (order = ORDER) => await (await fetch(`${url}/webhook/${order}`)).text(),
    }
  }

  return {
    provider,
    amounts,
    parcels,
    handedOut,
    billing,
    journal,
    start,
    /** Each entry's state with its provider's ID, if it has one, such as `accepted order_1`. */
    listStored: async (): Promise<string[]> => {
      const { entries } = await journal.list({}, 1000)
      return entries.map((entry) => [entry.state, 'receipt' in entry && entry.receipt?.id].filter(Boolean).join(' '))
    },
    listAlerts: async () => (await findAlerts(billing)).map(({ reason }) => reason),
  }
}

interface Click {
  readonly order?: string
  /** The price that the page shows. The default is the order's present one. */
  readonly amount?: number
}

/**
 * The tests of a payment session that was closed for its age and pruned. Pruning is the journal's work, so each journal
 * runs them.
 */
export function testPrunedSessions(open: () => ReturnType<typeof openShop>): void {
  async function abandonSession() {
    const shop = await open()
    const { billing, journal } = shop
    const server = await shop.start()
    expect(await server.click('click-1')).toMatch(/^session /)
    for (const entry of (await journal.list({}, 10)).entries)
      await journal.replace({ ...entry, version: entry.version + 1, namedAtMs: entry.namedAtMs - 34 * DAY_MS })
    await billing.resume()
    expect(await shop.listStored()).toEqual(['rejected'])
    await expect.poll(async () => (await prune(billing, { bodiesAfterMs: 0 })).bodies, SOON).toBe(1)
    expect(await shop.listAlerts()).toEqual([])
    return { ...shop, server }
  }

  test.each(['sendWebhook', 'find'] as const)(
    'a pruned session that is paid late ships on %s',
    { tags: 'full' },
    async (ask) => {
      const { provider, parcels, server, listAlerts } = await abandonSession()
      provider.pay()
      expect(await server[ask]()).toMatch(/succeeded$/)
      expect(await server.sendWebhook()).toBe('succeeded')
      expect(await server.click('click-2')).toBe('200 succeeded')

      const alerts = await listAlerts()

      expect(parcels).toEqual([provider.latest.id])
      expect(provider.posts).toHaveLength(1)
      expect(alerts).toEqual([])
    },
  )

  test('a pruned session that is paid with another amount ends as unknown', { tags: 'full' }, async () => {
    const { provider, parcels, server, listAlerts, listStored } = await abandonSession()
    provider.capture(provider.latest, AMOUNT - 100)

    expect(await server.sendWebhook()).toBe('unknown')
    expect(await server.sendWebhook()).toBe('unknown')
    expect(await server.find()).toMatch(/checking$/)

    const stored = await listStored()
    const alerts = await listAlerts()

    expect(parcels).toEqual([])
    expect(stored).toEqual([`unknown ${provider.latest.id}`])
    expect(alerts).toEqual(['unknown'])
  })
}
