/**
 * Helpers for the SQLite journal benchmarks: sample operations, prefilled files, and a load generator that also
 * measures event loop delay.
 */
import { DatabaseSync } from 'node:sqlite'
import type { SQLOutputValue } from 'node:sqlite'
import { randomUUID } from 'node:crypto'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { sampleEntry } from '../src/testing/store-suite.ts'
import { quantile } from './report.ts'

export const DAY_MS = 86_400_000

/** An operation's entry when it starts and when it is settled. */
export interface Operation {
  readonly begun: JournalEntry
  readonly settled: JournalEntry
}

/**
 * Keys are random, like real ones, which makes a large index slow. Operation IDs are sequential, like order numbers.
 */
let number = 0

export function createOperation(kind = 'usage'): Operation {
  const key = randomUUID()
  const sample = {
    key,
    operationId: `export-${process.pid}-${(number += 1)}`,
    kind,
    subject: 'exports',
    // A sample entry is settled one second after its creation.
    namedAtMs: Date.now() - 1000,
  }
  return {
    begun: sampleEntry({ ...sample, state: 'sending' }),
    settled: sampleEntry({ ...sample, state: 'succeeded', version: 2 }),
  }
}

/** Inserts and settles one operation, with two durable writes. */
export type Work = () => Promise<void>

export function createWork(store: JournalStore): Work {
  return async () => {
    const { begun, settled } = createOperation()
    const { inserted } = await store.insert(begun, [])
    if (!inserted || !(await store.replace(settled))) throw new Error('An operation of its own name was refused.')
  }
}

/** How many entries of a file are settled. */
export function settledIn(path: string): number {
  const db = new DatabaseSync(path)
  const row = db.prepare("SELECT count(*) AS count FROM entries WHERE state = 'succeeded'").get()
  db.close()
  return Number(row?.['count'])
}

type Row = Record<string, SQLOutputValue>

/** The rows that the journal writes for an operation, with all current columns. They are deleted afterwards. */
export async function writtenRows(path: string): Promise<readonly [begun: Row, settled: Row]> {
  const journal = sqliteJournal({ path })
  const { begun, settled } = createOperation()
  await journal.insert(begun, [])
  const db = new DatabaseSync(path)
  const read = (): Row => db.prepare('SELECT * FROM entries WHERE key = ?').get(begun.key) ?? {}
  const first = read()
  await journal.replace(settled)
  const rows = [first, read()] as const
  db.exec(`DELETE FROM entries WHERE key = '${begun.key}'`)
  db.close()
  await journal.close()
  return rows
}

export interface Load {
  readonly rate: number
  /** Latencies of individual operations. */
  readonly tookMs: readonly number[]
  /** Event loop delay: how late a 1 ms timer fired. */
  readonly lateMs: readonly number[]
}

/** Runs `work` with the given concurrency for `forMs`. */
export async function measureLoad(work: Work, concurrency: number, forMs: number): Promise<Load> {
  const tookMs: number[] = []
  const lateMs: number[] = []
  let dueAtMs = performance.now() + 1
  const timer = setInterval(() => {
    const nowMs = performance.now()
    lateMs.push(Math.max(0, nowMs - dueAtMs))
    dueAtMs = nowMs + 1
  }, 1)
  const beganMs = performance.now()
  const untilMs = beganMs + forMs
  await Promise.all(
    Array.from({ length: concurrency }, async () => {
      while (performance.now() < untilMs) {
        const atMs = performance.now()
        await work()
        tookMs.push(performance.now() - atMs)
      }
    }),
  )
  clearInterval(timer)
  return { rate: (tookMs.length / (performance.now() - beganMs)) * 1000, tookMs, lateMs }
}

/** The event loop delay of an idle process, for comparison. */
export async function idleLateMs(forMs: number): Promise<number> {
  const { lateMs } = await measureLoad(() => new Promise((resolve) => setTimeout(resolve, forMs)), 1, forMs)
  return quantile(lateMs, 0.99)
}

/**
 * Creates a journal with open entries, and settled ones spread over the last 90 days. Uses plain SQL, because a million
 * calls would be slow. The rows are the same that calls would write.
 */
export async function fillJournal(path: string, finals: number, opens: number): Promise<void> {
  const journal = sqliteJournal({ path })
  await Promise.all(Array.from({ length: opens }, () => journal.insert(createOperation().begun, [])))
  await journal.close()
  const [, { id: _id, ...settled }] = await writtenRows(path)
  const db = new DatabaseSync(path)
  const beganAtMs = Date.now() - 90 * DAY_MS
  // The last field of a succeeded entry is the time when it was settled.
  const text = String(settled['entry'])
    .replaceAll(String(settled['key']), '{key}')
    .replaceAll(String(settled['operation_id']), 'export-{number}')
    .replace(/\d+\]$/, '{settled}]')
  const env: Record<string, string> = {
    key: 'key',
    operation_id: "'export-' || (:first + i)",
    prunable_from_ms: ':began + i * :step',
    entry:
      "replace(replace(replace(:text, '{key}', key), '{number}', :first + i), '{settled}', CAST(:began + i * :step AS INTEGER))",
  }
  const columns = Object.keys(settled)
  const same = Object.fromEntries(Object.entries(settled).filter(([column]) => !(column in env)))
  db.exec('PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -400000')
  // Keep the indexes in place. An index that is built afterwards has full pages, so that every later insert of a random
  // key splits one and writes three times as much as in a journal that has grown.
  db.prepare(
    `WITH RECURSIVE n (i, key) AS (
       SELECT 1, lower(hex(randomblob(16))) UNION ALL SELECT i + 1, lower(hex(randomblob(16))) FROM n WHERE i < :finals)
     INSERT INTO entries (${columns.join(', ')}) SELECT ${columns.map((column) => env[column] ?? `:${column}`).join(', ')} FROM n`,
  ).run({
    ...same,
    finals,
    first: beganAtMs * 1000,
    began: beganAtMs,
    step: Math.floor((90 * DAY_MS) / finals),
    text,
  })
  db.exec('PRAGMA journal_mode = WAL')
  db.close()
}
