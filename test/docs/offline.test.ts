/** Takes the app of docs/offline.md through an ordinary week, and runs its endpoint on PostgreSQL. */
import * as billonce from 'billonce'
import type { BillingClient } from 'billonce'
import { findAlerts, listEntries } from 'billonce/admin'
import { createInbox, declined } from 'billonce/inbox'
import { createFakeApi } from 'billonce/testing'
import { Hono } from 'hono'
import { cors } from 'hono/cors'
import pg from 'pg'
import { afterEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../src/core/model/time.ts'
import { newDatabase } from '../support/postgres.ts'
import { pass, settled, virtualTime } from '../support/world.ts'
import { createKillable } from './killable.ts'
import { blocksOf, textOf } from './markdown.ts'
import { runBlock } from './run-block.ts'

const PAGE = 'docs/offline.md'

afterEach(() => void vi.unstubAllGlobals())

interface Trip {
  readonly id: string
  readonly startedAt: number
}

interface Tab {
  readonly billing: BillingClient
  startTrip(): Trip
  endTrip(trip: Trip, km: number): Promise<void>
  kill(): void
  /** Returns the user to this tab. */
  show(): Promise<unknown>
  /** The label of each trip on the screen, oldest first. */
  screen(): readonly string[]
}

function setUpPhone(server: typeof fetch) {
  const journal = billonce.memoryJournal()
  const told: string[] = []
  const redrawn = new Set<string>()
  const network = { fetch: server }
  const session = { scope: 'user_7/live', token: 'first', refresh: () => void (session.token = 'fresh') }
  const open = async (): Promise<Tab> => {
    const { kill, createBillingClient } = createKillable(journal, (url, init) => network.fetch(url, init))
    const labels = new Map<string, string>()
    let show = (): Promise<unknown> => Promise.resolve()
    const scope = {
      ...billonce,
      createBillingClient,
      findAlerts,
      listEntries,
      session,
      document: { addEventListener: (_type: string, listener: typeof show) => (show = listener) },
      showTrip: (id: string, label: string) => (redrawn.add(id), labels.set(id, label)),
      // The app has to launch even if the report fails.
      notifyTeam: (message: string) => (told.push(message), Promise.reject(new TypeError('Failed to fetch'))),
      console: { error() {} },
    }
    const markers = ['session.refresh', 'endTrip', 'LABELS', 'findAlerts']
    const app = await runBlock<Tab>(PAGE, markers, scope, '{ billing, startTrip, endTrip }')
    return { ...app, kill, show, screen: () => [...labels.values()] }
  }
  return { told, redrawn, network, open }
}

describe('in virtual time', () => {
  virtualTime()

  test('the app bills each trip once in a week, and its screen and reports are true', async () => {
    vi.stubGlobal('location', new URL('https://app.example.com')).stubGlobal('navigator', { onLine: true })
    const api = createFakeApi({ keyRetentionMs: 30 * DAY_MS })
    const billed = () => api.ledger.effects.map(({ params }) => Number(params['quantity'])).toSorted((a, b) => a - b)
    const { told, redrawn, network, open } = setUpPhone(api.fetch)
    const drive = async (tab: Tab, km: number): Promise<void> => {
      await settled(tab.endTrip(tab.startTrip(), km))
      await pass(MINUTE_MS)
    }
    const oldTab = await settled(open())
    let tab = await settled(open())

    // A double tap.
    const trip = tab.startTrip()
    await pass(MINUTE_MS)
    await settled(Promise.all([tab.endTrip(trip, 1), tab.endTrip(trip, 1)]))
    await pass(MINUTE_MS)
    expect([billed(), tab.screen()]).toEqual([[1], ['Recorded']])

    // An old tab still shows that trip's button.
    await settled(oldTab.show())
    expect(oldTab.screen()).toEqual(['Recorded'])
    await settled(oldTab.endTrip(trip, 1))
    await settled(oldTab.billing.close())

    // The app is killed after the server has billed. It is opened again on dead Wi-Fi, for three days.
    network.fetch = (url, init) => api.fetch(url, init).finally(() => tab.kill())
    await drive(tab, 2)
    network.fetch = () => Promise.reject(new TypeError('Failed to fetch'))
    for (const km of [3, 4, 5]) {
      await pass(DAY_MS)
      tab = await settled(open())
      await pass(MINUTE_MS)
      await drive(tab, km)
      await settled(tab.billing.close())
    }
    expect(tab.screen().slice(0, 2)).toEqual(['Recorded', 'Being sent'])
    expect(tab.screen().at(-1)).toBe('Saved on this device')

    // An hour of errors, after which the token has expired.
    network.fetch = () => Promise.resolve(new Response(null, { status: 503 }))
    tab = await settled(open())
    await drive(tab, 6)
    await pass(HOUR_MS)
    network.fetch = async (url, init) => {
      const headers = new Headers(init?.headers)
      if (headers.get('authorization') !== 'Bearer fresh') return new Response(null, { status: 401 })
      // The fake keeps keys by token, and a real server by account.
      headers.set('authorization', 'Bearer first')
      return await api.fetch(url, { ...init, headers })
    }
    await pass(2 * HOUR_MS)
    expect([billed(), new Set(tab.screen()), told]).toEqual([[1, 2, 3, 4, 5, 6], new Set(['Recorded']), []])

    // The server does not know the meter.
    network.fetch = () => Promise.resolve(Response.json({ error: { code: 'invalid_usage' } }, { status: 402 }))
    redrawn.clear()
    await drive(tab, 7.125)
    expect(redrawn.size).toBe(1)
    expect(tab.screen().at(-1)).toBe('Not accepted')
    await settled(tab.billing.close())
    await settled((await settled(open())).billing.close())
    expect(told).toEqual([expect.stringMatching(/^Unbilled usage: .*"rejected".*"quantity":"7.125"/)])
    expect(billed()).toHaveLength(6)
  })
})

test('the endpoint stores a trip once after a lost response, and declines a wrong one', async () => {
  const database = await newDatabase()
  const pool = new pg.Pool({ connectionString: database.url })
  onTestFinished(async () => {
    await pool.end()
    await database.stop()
  })
  await pool.query(blocksOf(textOf(PAGE), 'sql')[0]!.code)
  const scope = {
    Hono,
    cors,
    declined,
    Pool: Object,
    createInbox: (options: object) => createInbox({ ...options, pool }),
    authenticate: (request: Request) => (request.headers.has('authorization') ? 'user_7' : undefined),
  }
  const app = await runBlock<Hono>(PAGE, 'inbox.once', scope, 'app')
  const server: typeof fetch = async (url, init) => await app.fetch(new Request(url, init))
  const probe = { baseUrl: 'https://api.example.com', origin: 'https://app.example.com', fetch: server }
  expect(await billonce.probeServer(probe)).toMatchObject({ ok: true })
  expect((await app.request('/v1/usage', { method: 'POST' })).status).toBe(401)

  const { network, open } = setUpPhone(async (url, init) => {
    network.fetch = server
    await server(url, init)
    return new Response(null, { status: 502 })
  })
  const tab = await open()
  onTestFinished(() => tab.billing.close())
  const trip = tab.startTrip()
  await tab.endTrip(trip, 3)
  await expect.poll(() => tab.screen(), { timeout: 30_000 }).toEqual(['Recorded'])
  await tab.endTrip(tab.startTrip(), 0)
  await expect.poll(() => tab.screen(), { timeout: 20_000 }).toEqual(['Recorded', 'Not accepted'])
  const { rows } = await pool.query('SELECT * FROM trips')
  expect(rows).toEqual([{ account: 'user_7', km: '3.000', started_at: new Date(trip.startedAt) }])
}, 60_000)
