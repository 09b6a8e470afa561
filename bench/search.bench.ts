/**
 * A worker's usage through 30 hours of 503s, at an API that keeps a key for 24 hours and has a search. It runs in virtual
 * time on a real SQLite file, and counts the searches and the journal's reads that the backlog takes.
 */
import assert from 'node:assert/strict'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { apiDialect, createBillingClient, setLogger } from 'billonce'
import type { BillingClient } from 'billonce'
import { findAlerts } from 'billonce/admin'
import type { JournalStore, Page } from 'billonce/extend'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../src/core/util/time.ts'
import { Timeline } from '../test/simulation/timeline.ts'
import { seeded } from '../test/support/seeded.ts'
import { progress, report } from './report.ts'
import type { Cell } from './report.ts'
import { sized } from './size.ts'

const EVENTS_A_DAY = sized([10_000, 100_000], [300])
const HISTORY_MS = sized(6 * HOUR_MS, HOUR_MS)
const OUTAGE_MS = 30 * HOUR_MS
const RESPONSE_MS = 50
/** The first requests of the outage take effect, and lose their response. */
const CUT_OFF = 8
const MAX_SEARCHES_A_WRITE = 3
/** How much the reads for each write may grow from the small run to the large one. */
const MAX_GROWTH = 1.5

const dialect = apiDialect({
  name: 'shop',
  key: { header: 'Idempotency-Key' },
  writes: {
    usage: {
      path: '/usage',
      lookUp: '/usage?job={operationId}',
      body: ({ quantity }, { operationId }) => ({ job: operationId, quantity }),
      read: ({ json }) => ({ status: 'succeeded', id: json.id }),
    },
  },
})

function createApi() {
  const keys = new Map<string, { atMs: number; row: object }>()
  const api = { rows: new Map<string, object[]>(), isDown: false, cutOff: 0, searches: 0, fetch: respond }

  /** Requests of one moment share a timer, so that the journal can commit their results together. */
  let wait = { atMs: 0, ended: Promise.resolve() }

  async function respond(input: string | URL | Request, init?: RequestInit): Promise<Response> {
    const request = new Request(input, init)
    const text = await request.text()
    if (wait.atMs !== Date.now())
      wait = { atMs: Date.now(), ended: new Promise((resolve) => setTimeout(resolve, RESPONSE_MS)) }
    await wait.ended
    if (!text) api.searches += 1

    const unavailable = new Response('<html>503</html>', { status: 503 })
    if (api.isDown && (!text || api.cutOff === CUT_OFF)) return unavailable
    if (!text) return Response.json(api.rows.get(new URL(request.url).searchParams.get('job') ?? '') ?? [])

    const key = request.headers.get('idempotency-key') ?? ''
    const known = keys.get(key)
    if (known && Date.now() < known.atMs + DAY_MS) return api.isDown ? unavailable : Response.json(known.row)

    const row = { id: `row-${keys.size}`, ...(JSON.parse(text) as { job: string }) }
    keys.set(key, { atMs: Date.now(), row })
    api.rows.set(row.job, [...(api.rows.get(row.job) ?? []), row])
    if (api.isDown) api.cutOff += 1
    return api.isDown ? unavailable : Response.json(row)
  }

  return api
}

/** Counts the entries that the journal returns, and keeps virtual time still while one of its calls is running. */
function watchJournal(store: JournalStore, line: Timeline) {
  const running = new Set<Promise<unknown>>()
  const counts = { reads: 0, successes: 0, stopped: new Set<string>() }

  const watch = (name: string, method: (...args: unknown[]) => Promise<unknown>) => {
    return async (...args: unknown[]): Promise<unknown> => {
      const written = args[0] as { state?: string; key: string } | undefined
      if (name === 'replace' && written?.state === 'unknown') counts.stopped.add(written.key)

      const call = method(...args)
      running.add(call)
      const result = await call.finally(() => running.delete(call))

      const count = name === 'get' ? 1 : Array.isArray(result) ? result.length : (result as Page)?.entries?.length
      if (name !== 'countOpen') counts.reads += count ?? 0
      if (name === 'listSuccesses') counts.successes += count ?? 0
      return result
    }
  }
  const members = Object.entries(store).map(([name, one]) => [
    name,
    typeof one === 'function' && name !== 'noteApi' && name !== 'findTrialFile' ? watch(name, one as never) : one,
  ])

  /** Runs virtual time until the work has ended. */
  async function play(work: Promise<unknown>): Promise<void> {
    let hasEnded = false
    const ended = work.finally(() => (hasEnded = true))
    for (;;) {
      await line.pass(MINUTE_MS, () => hasEnded || running.size > 0)
      if (hasEnded) return void (await ended)
      await Promise.allSettled(running)
    }
  }

  return { journal: Object.fromEntries(members) as JournalStore, counts, play }
}

type Driver = 'start()' | 'cron'

async function measure(driver: Driver, eventsADay: number, path: string): Promise<{ row: Cell[]; reads: number }> {
  const line = new Timeline()
  const store = sqliteJournal({ path })
  await store.countOpen()
  const restore = line.replaceGlobals(seeded(1))

  const api = createApi()
  const { journal, counts, play } = watchJournal(store, line)
  const open = (): BillingClient =>
    createBillingClient({ baseUrl: 'https://billing.test', scope: 'shop/live', dialect, journal, fetch: api.fetch })
  const sleep = (ms: number): Promise<unknown> => new Promise((resolve) => setTimeout(resolve, ms))
  const countOpen = async (): Promise<number> => (await journal.countOpen()).reduce((sum, { count }) => sum + count, 0)

  const worker = driver === 'start()' ? open() : undefined
  worker?.start()
  let events = 0
  let minutes = 0

  /** One minute of business. Without a worker, the job queues its events and ends, and cron runs every `cronMinutes`. */
  async function passMinute(cronMinutes: number): Promise<void> {
    const minute = sleep(MINUTE_MS)
    const billing = worker ?? open()
    minutes += 1
    const count = Math.floor((minutes * eventsADay) / (24 * 60)) - events
    const record = (): Promise<unknown> =>
      billing.recordUsage({ meter: 'calls', quantity: 1 }, { operationId: `job-${(events += 1)}`, background: true })
    await Promise.all(Array.from({ length: count }, record))

    if (!worker && minutes % cronMinutes === 0) await billing.resume({ timeLimitMs: 50_000 })
    if (!worker) await billing.close()
    await minute
  }

  async function tell(): Promise<{ backlog: number; recoveryMinutes: number; reads: number }> {
    progress(`${driver}, ${eventsADay} a day`)
    while (minutes < HISTORY_MS / MINUTE_MS) await passMinute(1)

    const before = { events, reads: counts.reads }
    api.isDown = true
    while (minutes < (HISTORY_MS + OUTAGE_MS) / MINUTE_MS) await passMinute(60)

    const backlog = events - before.events
    const recoveredAt = minutes
    api.isDown = false
    do await passMinute(1)
    while ((await countOpen()) > 0 && minutes < recoveredAt + 12 * 60)

    await worker?.close()
    return { backlog, recoveryMinutes: minutes - recoveredAt, reads: counts.reads - before.reads }
  }

  try {
    const telling = tell()
    await play(telling)
    const { backlog, recoveryMinutes, reads } = await telling

    const alerts = findAlerts(journal, { olderThanMs: 0 })
    await play(alerts)
    const billedTwice = [...api.rows.values()].filter((rows) => rows.length > 1).length
    const result = { alerts: (await alerts).length, billed: api.rows.size, billedTwice }
    assert.deepEqual(result, { alerts: 0, billed: events, billedTwice: 0 })

    const stopped = counts.stopped.size
    assert.ok(api.searches <= MAX_SEARCHES_A_WRITE * stopped, `${api.searches} searches for ${stopped} writes`)
    const figures = [backlog, stopped, api.searches / stopped, reads / backlog, counts.successes, recoveryMinutes]
    return { row: [`${driver}, ${eventsADay} a day`, ...figures], reads: reads / backlog }
  } finally {
    restore()
    await store.close()
  }
}

setLogger({ warn() {}, error() {} })
const folder = mkdtempSync(join(tmpdir(), 'billonce-bench-'))

try {
  const rows: Cell[][] = []
  for (const [index, driver] of (['start()', 'cron'] as const).entries()) {
    const runs = []
    for (const size of EVENTS_A_DAY) runs.push(await measure(driver, size, join(folder, `${index}-${size}.sqlite`)))
    rows.push(...runs.map(({ row }) => row))

    const [small = 0, large = small] = runs.map(({ reads }) => reads)
    assert.ok(large <= small * MAX_GROWTH, `${driver}: ${small} reads for each write grew to ${large}`)
  }

  progress()
  const head = ['', 'backlog', 'unknown', 'searches for each', 'reads for each write', 'successes read', 'minutes']
  report({ name: 'search', tables: [{ title: '30 hours of 503s, until everything is billed', head, rows }] })
} finally {
  await rm(folder, { recursive: true })
}
