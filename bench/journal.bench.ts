/**
 * Compares the SQLite journal with the baseline in bare-loop.ts, on separate files that grow at the same rate. An
 * operation is a durable insert and a durable update with a random key. Also measures event loop delay.
 */
import assert from 'node:assert/strict'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { bareLoop } from './bare-loop.ts'
import { idleLateMs, measureLoad, settledIn, createWork } from './journal-work.ts'
import type { Work } from './journal-work.ts'
import { median, progress, quantile, ratios, report } from './report.ts'
import { roundsOr, sized } from './size.ts'

const ROUNDS = roundsOr(9)
const SLICE_MS = sized(400, 20)
const CONCURRENCIES = [1, 64, 512] as const
type Concurrency = (typeof CONCURRENCIES)[number]

const folder = mkdtempSync(join(tmpdir(), 'billonce-bench-'))
const getPath = (file: string): string => join(folder, `${file}.sqlite`)
const flushed = sqliteJournal({ path: getPath('flushed') })
const lazy = sqliteJournal({ path: getPath('lazy'), settle: 'lazy' })
const bare = await bareLoop(getPath('bare'))

const figures = (): Record<Concurrency, { rate: number[]; p50Ms: number[]; p99Ms: number[]; lateP99Ms: number[] }> => ({
  1: { rate: [], p50Ms: [], p99Ms: [], lateP99Ms: [] },
  64: { rate: [], p50Ms: [], p99Ms: [], lateP99Ms: [] },
  512: { rate: [], p50Ms: [], p99Ms: [], lateP99Ms: [] },
})
const subject = (name: string, file: string, work: Work) => ({ name, file, work, operations: 0, figures: figures() })
const subjects = [
  subject('bare loop', 'bare', bare.work),
  subject('SQLite journal', 'flushed', createWork(flushed)),
  subject('SQLite journal, settle lazy', 'lazy', createWork(lazy)),
] as const
const [base, journal] = subjects

try {
  const idle: number[] = []
  for (let round = sized(-1, 1); round <= ROUNDS; round += 1) {
    if (round > 0) idle.push(await idleLateMs(SLICE_MS))
    for (const concurrency of CONCURRENCIES) {
      for (const subject of round % 2 === 0 ? subjects : subjects.toReversed()) {
        const { name, work, figures: samples } = subject
        const { rate, tookMs, lateMs } = await measureLoad(work, concurrency, SLICE_MS)
        subject.operations += tookMs.length
        if (round < 1) continue
        samples[concurrency].rate.push(rate)
        samples[concurrency].p50Ms.push(median(tookMs))
        samples[concurrency].p99Ms.push(quantile(tookMs, 0.99))
        samples[concurrency].lateP99Ms.push(quantile(lateMs, 0.99))
        progress(`round ${round} of ${ROUNDS}, ${concurrency} at a time: ${name}`)
      }
    }
  }
  progress()
  for (const { name, file, operations } of subjects) assert.equal(settledIn(getPath(file)), operations, name)
  const getRate = (subject: (typeof subjects)[number], concurrency: Concurrency): number =>
    median(ratios(subject.figures[concurrency].rate, base.figures[concurrency].rate))
  const lateAdded = (concurrency: Concurrency): number =>
    median(journal.figures[concurrency].lateP99Ms.map((ms, round) => ms - (idle[round] ?? 0)))
  report({
    name: 'journal',
    tables: [
      ...CONCURRENCIES.map((concurrency) => ({
        title: `${concurrency} at a time; rates as ratios to the bare loop`,
        head: ['', 'operations/s', 'ratio', 'p50 ms', 'p99 ms', 'loop late p99 ms'],
        rows: subjects.map((subject) => [
          subject.name,
          median(subject.figures[concurrency].rate),
          getRate(subject, concurrency),
          median(subject.figures[concurrency].p50Ms),
          median(subject.figures[concurrency].p99Ms),
          median(subject.figures[concurrency].lateP99Ms),
        ]),
      })),
      { title: 'The event loop where nothing is done', head: ['', 'late p99 ms'], rows: [['idle', median(idle)]] },
    ],
    summary: [
      ...CONCURRENCIES.map((concurrency) => ({
        name: `${concurrency} at a time: rate / bare loop`,
        measured: getRate(journal, concurrency),
      })),
      { name: '64 at a time: p99 lateness of the loop added, ms', measured: lateAdded(64) },
      { name: '512 at a time: p99 lateness of the loop added, ms', measured: lateAdded(512) },
    ],
    details: {
      rounds: Object.fromEntries(subjects.map((subject) => [subject.name, subject.figures])),
      idleLateP99Ms: idle,
    },
  })
} finally {
  await bare.close()
  await flushed.close()
  await lazy.close()
  await rm(folder, { recursive: true, force: true })
}
