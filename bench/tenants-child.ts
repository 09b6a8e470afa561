/** One outage of tenants.bench.ts. Every tenant has usage waiting, and new calls keep coming. Prints what that cost. */
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { forEachConcurrent } from '../src/core/async.ts'
import { countQueries, measureHeapMb } from './resources.ts'
import { loadVersion } from './versions.ts'
import type { Version } from './versions.ts'

export interface OutageOptions {
  readonly version: Version
  readonly count: number
  readonly outageMs: number
  readonly url: string
}

export interface OutageResult {
  readonly count: number
  readonly queriesPerSecond: number
  /** At the end of the outage. */
  readonly heapMb: number
  /** How long each new background call took during the outage, including its reruns. */
  readonly callMs: readonly number[]
  readonly failedCalls: number
  /** From the end of the outage until no write is open. */
  readonly recoverySeconds: number
}

const WRITES_PER_TENANT = 3
/** Not a divisor of the 30 seconds between polls, so the calls meet every part of that cycle. */
const CALL_EVERY_MS = 2300
const MAX_RECOVERY_MS = 30 * 60_000

const { version, count, outageMs, url } = JSON.parse(process.argv[2]!) as OutageOptions
const { createTenants, JournalUnavailableError, postgresJournal } = await loadVersion(version)

const pool = new pg.Pool({ connectionString: url })
const getQueries = countQueries(pool)
const journal = postgresJournal({ pool, schema: `outage_${process.pid}` })

/** The number of the write that each key has billed. The test kit's ledger would count as memory. */
const effects = new Map<string | null, number>()
let isDown = true

const tenants = createTenants({
  baseUrl: 'https://billing.test/',
  journal,
  operationIds: 'local',
  credentials: ({ scope }) => ({ scope, headers: { authorization: `Bearer ${scope}` } }),
  async fetch(...args) {
    if (isDown) return new Response(null, { status: 503 })

    const request = new Request(...args)
    const { quantity } = (await request.json()) as { quantity: number }
    effects.set(request.headers.get('idempotency-key'), quantity)
    return Response.json({ id: `use_${quantity}` })
  },
})

let writes = 0
let failedCalls = 0

/** Repeats a failed call, as a job queue would. Returns how long it took to store the write. */
async function recordUsage(): Promise<number> {
  const number = (writes += 1)
  const billing = tenants.client(`org_${number % count}`)
  const beganAtMs = performance.now()

  for (;;) {
    try {
      await billing.recordUsage(
        { meter: 'pages', quantity: number },
        { operationId: `job-${number}`, background: true },
      )
      return performance.now() - beganAtMs
    } catch (error) {
      if (!(error instanceof JournalUnavailableError) || error.fault !== 'timeout') throw error
      failedCalls += 1
    }
  }
}

await forEachConcurrent(Array.from({ length: count * WRITES_PER_TENANT }), 200, recordUsage)
tenants.start()

const [beganAtMs, queriesBefore] = [performance.now(), getQueries()]
const calls: Promise<number>[] = []
while (performance.now() < beganAtMs + outageMs) {
  calls.push(recordUsage())
  await sleep(Math.min(CALL_EVERY_MS, outageMs))
}
const queriesPerSecond = (1000 * (getQueries() - queriesBefore)) / (performance.now() - beganAtMs)
const heapMb = await measureHeapMb()

isDown = false
const endedAtMs = performance.now()
const callMs = await Promise.all(calls)
while (effects.size < writes || (await journal.countOpen()).length > 0) {
  assert.ok(performance.now() < endedAtMs + MAX_RECOVERY_MS, `only ${effects.size} of ${writes} writes were billed`)
  await sleep(1000)
}
const recoverySeconds = (performance.now() - endedAtMs) / 1000

await tenants.close()
await journal.close()
await pool.end()

assert.equal(effects.size, writes, 'effects')
assert.equal(new Set(effects.values()).size, writes, 'billed writes')
const result: OutageResult = { count, queriesPerSecond, heapMb, callMs, failedCalls, recoverySeconds }
console.log(JSON.stringify(result))
