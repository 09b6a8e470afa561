/**
 * A shop whose customers abandon Razorpay's pop-up, in virtual time. Razorpay's orders never expire, which is the costliest
 * case. No webhook arrives. The benchmark `sessions` and its test share this.
 */
import assert from 'node:assert/strict'
import { setImmediate as flush } from 'node:timers/promises'
import { createBillingClient, memoryJournal } from 'billonce'
import { findAlerts } from 'billonce/admin'
import { checkoutRoutes, razorpay } from 'billonce/checkout'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { seeded } from '../test/support/seeded.ts'

export const HOUR_MS = 3_600_000
const DAY_MS = 24 * HOUR_MS
const CRON_INTERVAL_MS = 5 * 60_000
const LATENCY_MS = 200
const PRICE = { amount: 50_000, currency: 'inr' }

/** What looks the sessions up: `start()`, or a `resume()` every five minutes. */
export type Host = 'start()' | 'cron job'
export const HOSTS: readonly Host[] = ['start()', 'cron job']

export interface Plan {
  readonly host: Host
  readonly days: number
  /** Abandoned sessions, at even intervals. */
  readonly sessionsADay: number
  /** One more session for each of these ages in days. It is paid at the worst moment, just after a look-up. */
  readonly paidAtAges?: readonly number[]
}

export interface Counts {
  /** Requests for the abandoned sessions, on each day. */
  readonly requests: number[]
  /** Open entries, at the end of each day. */
  readonly open: number[]
  /** The alerts at the end of each day, together. */
  readonly alerts: string[]
  /** For each late payment, the time until its order shipped. */
  readonly shippedAfterMs: number[]
  /** The requests for one more order, which is paid two minutes after the click. The customer then returns to the shop. */
  readonly purchase: { posts: number; lookUps: number; parcels: number }
}

interface Session {
  readonly orderId: string
  payAfterMs: number
  paidAtMs?: number
}

export async function simulateShop(plan: Plan): Promise<Counts> {
  const clock = new VirtualClock()
  try {
    return await runShop(plan, clock)
  } finally {
    clock.restore()
  }
}

async function runShop({ host, days, sessionsADay, paidAtAges = [] }: Plan, clock: VirtualClock): Promise<Counts> {
  const beganAtMs = Date.now()
  const purchase = { posts: 0, lookUps: 0, parcels: 0 }
  const counts: Counts = { requests: [], open: [], alerts: [], shippedAfterMs: [], purchase }
  const sessions: Session[] = []
  const findSession = (id: string): Session =>
    sessions.find(({ orderId }) => orderId === id) ?? assert.fail(`No session for ${id}`)
  let requests = 0

  const fetchFromProvider: typeof fetch = async (input, init) => {
    const request = init?.method === 'POST' ? await new Request(input, init).json() : undefined
    if (request) sessions.push({ orderId: request.notes.order_id, payAfterMs: Infinity })
    const [, id, isRefundCheck] = /order_(\d+)(\/payments)?$/.exec(input as string) ?? []
    const index = request ? sessions.length - 1 : Number(id)
    const session = sessions[index] ?? assert.fail('No such session')
    const status = session.paidAtMs === undefined ? 'created' : 'paid'
    if (Date.now() >= session.payAfterMs) session.paidAtMs ??= Date.now()
    if (session.orderId.startsWith('abandoned')) requests += 1
    if (session.orderId === 'purchase') purchase[request ? 'posts' : 'lookUps'] += 1
    await sleep(LATENCY_MS)
    if (isRefundCheck) return Response.json({ items: status === 'paid' ? [{ status: 'captured' }] : [] })
    return Response.json({ id: `order_${index}`, status, amount: PRICE.amount, currency: 'INR' })
  }
  const journal = memoryJournal()
  const billing = createBillingClient({
    baseUrl: 'https://razorpay.test',
    scope: 'shop/test',
    dialect: razorpay(),
    journal: addIndex(journal),
    fetch: fetchFromProvider,
    onSettled: {
      charge({ status, operationId }) {
        if (status !== 'succeeded') return
        if (operationId === 'purchase') purchase.parcels += 1
        else counts.shippedAfterMs.push(Date.now() - (findSession(operationId).paidAtMs ?? Number.NaN))
      },
    },
  })
  const routes = checkoutRoutes(billing, { order: () => PRICE })
  const send = async (path: string, init?: RequestInit): Promise<string> =>
    (await (await routes.handle(new Request(`https://shop.test/billing/${path}`, init))).json()).status
  const click = async (operationId: string): Promise<void> => {
    const headers = { 'content-type': 'application/json', 'idempotency-key': 'click' }
    const body = JSON.stringify({ ...PRICE, operationId, paymentMethod: 'hosted' })
    assert.equal(await send('charges', { method: 'POST', headers, body }), 'requires_action')
  }

  const repeat = async (intervalMs: number, run: (index: number) => Promise<unknown>): Promise<void> => {
    for (let index = 0; (index + 1) * intervalMs <= days * DAY_MS; index += 1) {
      await sleep(beganAtMs + (index + 0.5) * intervalMs - Date.now())
      await run(index)
    }
  }
  const buy = async (): Promise<void> => {
    await click('purchase')
    await sleep(120_000)
    findSession('purchase').paidAtMs = Date.now()
    assert.equal(await send('charges/purchase'), 'succeeded')
  }
  const payLate = async (ageDays: number, index: number): Promise<void> => {
    await sleep((index * DAY_MS) / paidAtAges.length)
    await click(`late-${index}`)
    findSession(`late-${index}`).payAfterMs = Date.now() + ageDays * DAY_MS
  }
  const countEachDay = async (): Promise<void> => {
    for (let day = 1; day <= days; day += 1) {
      await sleep(beganAtMs + day * DAY_MS - Date.now())
      counts.requests.push(requests)
      requests = 0
      counts.open.push((await journal.countOpen()).reduce((sum, { count }) => sum + count, 0))
      for (const { reason } of await findAlerts(journal)) counts.alerts.push(`day ${day}: ${reason}`)
    }
  }

  try {
    if (host === 'start()') billing.start()
    await clock.runUntil(
      Promise.all([
        buy(),
        ...paidAtAges.map(payLate),
        repeat(DAY_MS / sessionsADay, (index) => click(`abandoned-${index}`)),
        host === 'cron job' && repeat(CRON_INTERVAL_MS, () => billing.resume()),
        countEachDay(),
      ]),
    )
  } finally {
    await clock.runUntil(billing.close())
  }
  return counts
}

/** Lists the entries to look up from an index, as the SQL journals do. `memoryJournal` would decode all of them each minute. */
function addIndex(store: JournalStore): JournalStore {
  /** Oldest first. */
  const unsettled = new Map<string, JournalEntry>()
  const isUnsettled = (state: string): boolean => state === 'accepted' || state === 'unknown'
  const createList =
    (isNewestFirst: boolean): JournalStore['list'] =>
    async ({ states }, limit, after = '0') => {
      assert.ok(states?.every(isUnsettled), 'The index has only the entries to look up.')
      const all = isNewestFirst ? [...unsettled.values()].reverse() : [...unsettled.values()]
      const end = Number(after) + limit
      const next = end < all.length ? String(end) : undefined
      return await Promise.resolve({ entries: all.slice(Number(after), end), unreadable: 0, next })
    }
  return {
    ...store,
    async replace(entry) {
      if (!(await store.replace(entry))) return false
      if (isUnsettled(entry.state)) unsettled.set(entry.key, entry)
      else unsettled.delete(entry.key)
      return true
    },
    list: createList(false),
    listNewest: createList(true),
  }
}

function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms))
}

interface Timer {
  readonly atMs: number
  readonly wake: () => void
}

/** Replaces the global clocks, timers and `Math.random` until `restore()`. */
class VirtualClock {
  #elapsedMs = 0
  readonly #timers = new Set<Timer>()
  readonly #undo: (() => void)[] = []

  constructor() {
    const replace = (owner: object, name: string, value: unknown): void => {
      const real: unknown = Reflect.get(owner, name)
      Reflect.set(owner, name, value)
      this.#undo.push(() => Reflect.set(owner, name, real))
    }
    const beganAtMs = Date.UTC(2030, 0, 1)
    replace(Date, 'now', () => beganAtMs + this.#elapsedMs)
    replace(performance, 'now', () => this.#elapsedMs)
    replace(Math, 'random', seeded(1))
    replace(globalThis, 'clearTimeout', (timer: Timer) => this.#timers.delete(timer))
    replace(globalThis, 'setTimeout', (wake: () => void, ms = 0) => {
      const timer = { atMs: this.#elapsedMs + Math.max(1, Math.ceil(ms)), wake }
      this.#timers.add(timer)
      return timer
    })
  }

  /** Jumps to the next timer whenever all other work is done. */
  async runUntil(work: Promise<unknown>): Promise<void> {
    let isSettled = false
    const stop = (): boolean => (isSettled = true)
    work.then(stop, stop)
    for (;;) {
      await flush()
      if (isSettled) break
      assert.ok(this.#timers.size > 0, 'The work waits for something that is not a timer.')
      let nextMs = Infinity
      for (const { atMs } of this.#timers) nextMs = Math.min(nextMs, atMs)
      this.#elapsedMs = nextMs
      for (const timer of this.#timers) if (timer.atMs === nextMs && this.#timers.delete(timer)) timer.wake()
    }
    await work
  }

  restore(): void {
    for (const undo of this.#undo) undo()
  }
}
