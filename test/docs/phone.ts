/** A phone that runs the app of docs/guides/mobile/offline-apps.md, in virtual time. */
import * as billonce from 'billonce'
import type { BillingClient } from 'billonce'
import * as admin from 'billonce/admin'
import { createWaitingStore } from 'billonce/browser'
import { afterEach, beforeEach, onTestFinished, vi } from 'vitest'
import { DAY_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { virtualTime } from '../support/world.ts'
import { createKillable } from './killable.ts'
import { advanceTime, createPostJson, failToFetch, toFetch } from './phone-time.ts'
import type { Respond } from './phone-time.ts'
import { runBlock } from './run-block.ts'
import { GUIDE, toScope } from './trips-server.ts'

const APP_BLOCKS = ['endTrip', 'const api', 'tokenCredentials(', 'onSettled: {', 'const LABELS', 'reportAlerts']

interface Trip {
  readonly id: string
  readonly startedAt: number
}

interface App {
  readonly billing: BillingClient
  readonly startTrip: (customer: string) => Trip
  readonly endTrip: (trip: Trip, km: number) => Promise<void>
}

/** Gives each test of the file virtual time, and the globals of a visible page that is online. */
export function stubBrowser(): void {
  virtualTime()
  beforeEach(() => {
    vi.stubGlobal('location', new URL('https://app.example.com')).stubGlobal('navigator', { onLine: true })
    vi.stubGlobal('document', Object.assign(new EventTarget(), { visibilityState: 'visible' }))
    // Stuck writes are logged.
    const warn = vi.spyOn(console, 'warn').mockImplementation(() => {})
    onTestFinished(() => warn.mockRestore())
  })
  afterEach(() => void vi.unstubAllGlobals())
}

export function createPhone(serve: Respond) {
  const journal = billonce.memoryJournal()
  const send = toFetch((request) => {
    if (!navigator.onLine) return failToFetch()
    if (request.method !== 'POST') return serve(request)
    return request.url.endsWith('reports') ? phone.onReport(request) : phone.onWrite(request)
  })

  const phone = {
    journal,
    serve,
    onWrite: serve,
    onReport: serve,
    notified: [] as string[],
    booked: new Set<string>(),
    /** Opens a tab, some days later. */
    async launch(user = 'ada', { afterDays = 0, edit = (code: string) => code } = {}) {
      vi.setSystemTime(Date.now() + afterDays * DAY_MS)
      const killable = createKillable(journal, send)
      const timers: ReturnType<typeof setInterval>[] = []
      const session = { scope: toScope(user), token: user, async refresh() {} }
      const tab = {
        labels: [] as string[],
        kill() {
          killable.kill()
          timers.forEach(clearInterval)
        },
      }
      onTestFinished(() => tab.kill())

      const scope = {
        ...billonce,
        ...admin,
        createBillingClient: killable.createBillingClient,
        createWaitingStore,
        indexedDbJournal: () => journal,
        session,
        postJson: createPostJson(send, session),
        setInterval: (run: () => void, ms: number) => timers.push(setInterval(run, ms)),
        markBooked: (id: string) => phone.booked.add(id),
        showWaiting: (rows: { label: string }[]) => (tab.labels = rows.map(({ label }) => label)),
        notifyTeam: async (message: string) => void phone.notified.push(message),
      }
      const app = await runBlock<App>(GUIDE, APP_BLOCKS, scope, '{ billing, startTrip, endTrip }', edit)
      await advanceTime(MINUTE_MS)

      return Object.assign(tab, app, {
        async drive(customer = 'cus_1', km = 12) {
          const trip = app.startTrip(customer)
          await app.endTrip(trip, km)
          await advanceTime(MINUTE_MS)
          return trip
        },
        async signOut() {
          await Promise.all([app.billing.close(), advanceTime(5000)])
          tab.kill()
        },
      })
    },
  }
  return phone
}

/** Ordinary middleware: it replays each response below 500 under its key, even a rejection, for 30 days. */
export function withStoredKeys(serve: Respond): Respond {
  const stored = new Map<string | null, { readonly response: Response; readonly untilMs: number }>()

  return async (request) => {
    const key = request.headers.get('idempotency-key')
    const known = stored.get(key)
    if (known && Date.now() < known.untilMs) return known.response.clone()

    const response = await serve(request)
    if (key && response.status < 500 && response.status !== 401)
      stored.set(key, { response: response.clone(), untilMs: Date.now() + 30 * DAY_MS })
    return response
  }
}

/** The server gets the first request, whose response is lost. */
export function loseFirstResponse(serve: Respond): Respond {
  let isLost = false
  return async (request) => {
    const response = await serve(request)
    if (isLost) return response
    isLost = true
    return failToFetch()
  }
}
