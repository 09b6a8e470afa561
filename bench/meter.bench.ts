/**
 * Compares a meter's `add()` with one usage record per event, on the SQLite journal. Nothing is sent, so only the
 * caller's cost is measured. Then lets many counters begin a sum together, on distant databases.
 */
import assert from 'node:assert/strict'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createBillingClient } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { meter } from 'billonce/meter'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { startMongod } from '../test/support/mongodb.ts'
import { startPostgres } from '../test/support/postgres.ts'
import { measureLoad } from './journal-work.ts'
import { measureBursts } from './meter-burst.ts'
import { median, progress, quantile, report } from './report.ts'
import { firstRound, roundsOr, sized } from './size.ts'

const ROUNDS = roundsOr(9)
const SLICE_MS = sized(500, 20)
const CONCURRENCIES = [1, 64, 512]

const folder = mkdtempSync(join(tmpdir(), 'billonce-bench-'))
const clientOn = (file: string) => {
  const journal = sqliteJournal({ path: join(folder, file) })
  const options = { baseUrl: 'https://billing.test', scope: 'bench', maxBacklog: Infinity }
  return { journal, billing: createBillingClient({ ...options, journal, fetch: () => new Promise(() => {}) }) }
}
const counting = clientOn('counts.sqlite')
const single = clientOn('single.sqlite')
const exports = meter(counting.billing, 'exports')
let number = 0
const subjects = [
  { name: 'add() of a meter', journal: counting.journal, work: () => exports.add(), counts: 0 },
  {
    name: 'recordUsage() in the background',
    journal: single.journal,
    counts: 0,
    work: async () => {
      const operationId = `job-${(number += 1)}`
      await single.billing.recordUsage({ meter: 'exports', quantity: 1 }, { operationId, background: true })
    },
  },
]
const rows = CONCURRENCIES.flatMap((concurrency) =>
  subjects.map((subject) => ({
    subject,
    concurrency,
    rate: [] as number[],
    p50Ms: [] as number[],
    p99Ms: [] as number[],
    cpuUs: [] as number[],
  })),
)

/** The sum of all quantities that a journal holds. */
async function countedIn(journal: JournalStore): Promise<number> {
  let sum = 0
  let after: string | undefined
  do {
    const page = await journal.list({}, 1000, after)
    for (const { expected } of page.entries) sum += Number(expected['quantity'])
    after = page.next
  } while (after !== undefined)
  return sum
}

const [postgres, mongo] = await Promise.all([startPostgres(), startMongod()])

try {
  const bursts = await measureBursts(postgres, mongo)

  for (let round = firstRound; round <= ROUNDS; round += 1) {
    for (const { subject, concurrency, rate, p50Ms, p99Ms, cpuUs } of rows) {
      progress(`round ${round} of ${ROUNDS}, ${concurrency} at a time: ${subject.name}`)
      const before = process.cpuUsage()
      const load = await measureLoad(subject.work, concurrency, SLICE_MS)
      const { user, system } = process.cpuUsage(before)
      subject.counts += load.tookMs.length
      // The first round warms up.
      if (round === 0) continue
      rate.push(load.rate)
      p50Ms.push(median(load.tookMs))
      p99Ms.push(quantile(load.tookMs, 0.99))
      cpuUs.push((user + system) / load.tookMs.length)
    }
  }
  progress()
  for (const { name, journal, counts } of subjects) assert.equal(await countedIn(journal), counts, name)
  report({
    name: 'meter',
    tables: [
      {
        title: 'Counts and usage records, written and not sent',
        head: ['', 'at a time', 'a second', 'p50 ms', 'p99 ms', 'CPU us each'],
        rows: rows.map((row) => [
          row.subject.name,
          row.concurrency,
          median(row.rate),
          median(row.p50Ms),
          median(row.p99Ms),
          median(row.cpuUs),
        ]),
      },
      bursts,
    ],
    details: rows.map(({ subject: { name }, ...figures }) => ({ name, ...figures })),
  })
} finally {
  for (const { billing, journal } of [counting, single]) {
    await billing.close({ withinMs: 0 })
    await journal.close()
  }
  await Promise.all([postgres.stop(), mongo.stop()])
  await rm(folder, { recursive: true, force: true })
}
