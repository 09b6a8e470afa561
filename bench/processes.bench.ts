/**
 * Compares several processes on one SQLite journal with a single one, at 64 concurrent operations each: total
 * throughput, fairness and worst latency. The file must pass an integrity check afterwards.
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { text } from 'node:stream/consumers'
import { settledIn } from './journal-work.ts'
import { median, progress, ratios, report } from './report.ts'
import { roundsOr, sized } from './size.ts'

const ROUNDS = roundsOr(7)
const FOR_MS = sized(3000, 50)
const COUNTS = sized([1, 2, 4], [2])

interface Found {
  readonly operations: number
  readonly rate: number
  readonly p99Ms: number
  readonly maxMs: number
}

const folder = mkdtempSync(join(tmpdir(), 'billonce-bench-'))

/** Starts this many processes at the same time, on a new file. */
async function run(count: number, path: string): Promise<readonly Found[]> {
  const child = join(import.meta.dirname, 'journal-child.ts')
  const children = Array.from({ length: count }, () =>
    spawn(process.execPath, [...process.execArgv, child, 'load', path, '64', String(FOR_MS)], {
      stdio: ['pipe', 'pipe', 'inherit'],
    }),
  )
  await Promise.all(children.map(({ stdout }) => once(stdout, 'data')))
  const outputs = children.map(({ stdout }) => text(stdout))
  for (const { stdin } of children) stdin.write('go\n')
  return (await Promise.all(outputs)).map((line) => JSON.parse(line) as Found)
}

try {
  const figures = new Map(
    COUNTS.map((count) => [
      count,
      { sum: [] as number[], fair: [] as number[], p99Ms: [] as number[], maxMs: [] as number[] },
    ]),
  )
  for (let round = 0; round < ROUNDS; round += 1) {
    for (const count of COUNTS) {
      const path = join(folder, `${round}-${count}.sqlite`)
      const found = await run(count, path)
      const operations = found.reduce((sum, load) => sum + load.operations, 0)
      assert.equal(settledIn(path), operations, `settled by ${count} processes`)
      const db = new DatabaseSync(path)
      assert.equal(db.prepare('PRAGMA integrity_check').get()?.['integrity_check'], 'ok')
      db.close()
      const rates = found.map(({ rate }) => rate)
      const samples = figures.get(count)
      samples?.sum.push(rates.reduce((sum, rate) => sum + rate, 0))
      samples?.fair.push(Math.min(...rates) / Math.max(...rates))
      samples?.p99Ms.push(Math.max(...found.map(({ p99Ms }) => p99Ms)))
      samples?.maxMs.push(Math.max(...found.map(({ maxMs }) => maxMs)))
      for (const end of ['', '-wal', '-shm']) await rm(path + end, { force: true })
      progress(`round ${round + 1} of ${ROUNDS}: ${count} processes`)
    }
  }
  progress()
  const getSamples = (count: number) => figures.get(count) ?? { sum: [], fair: [], p99Ms: [], maxMs: [] }
  const together = (count: number): number => median(ratios(getSamples(count).sum, getSamples(1).sum))
  report({
    name: 'processes',
    tables: [
      {
        title: `Processes on one file, 64 operations at a time each, ${ROUNDS} rounds of ${FOR_MS / 1000} s`,
        head: ['processes', 'operations/s together', 'ratio', 'slowest / fastest', 'p99 ms', 'longest ms'],
        rows: COUNTS.map((count) => [
          String(count),
          median(getSamples(count).sum),
          together(count),
          median(getSamples(count).fair),
          median(getSamples(count).p99Ms),
          Math.max(...getSamples(count).maxMs),
        ]),
      },
    ],
    summary: [
      { name: '4 processes: slowest / fastest', measured: median(getSamples(4).fair) },
      { name: '4 processes together / one', measured: together(4) },
      { name: '4 processes: p99, ms', measured: median(getSamples(4).p99Ms) },
    ],
    details: Object.fromEntries(figures),
  })
} finally {
  await rm(folder, { recursive: true, force: true })
}
