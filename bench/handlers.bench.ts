/**
 * How long it takes to find ten due `onSettled` handlers beside old entries and beside open ones, compared with a journal
 * that has nothing else. call.bench.ts measures what a handler adds to a call.
 */
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { JournalStore } from 'billonce/extend'
import { postgresJournal } from 'billonce/postgres'
import { sqliteJournal } from 'billonce/stores/sqlite'
import pg from 'pg'
import { newDatabase } from '../test/support/postgres.ts'
import { openInChromium } from './chromium.ts'
import { fill, measureMs } from './due-handlers.ts'
import { median, progress, ratios, report } from './report.ts'
import { firstRound, roundsOr, sized } from './size.ts'

const ROUNDS = roundsOr(9)
const [OLD, OPEN] = [sized(20_000, 100), sized(2000, 100)]
const SIZES = [
  [0, 0],
  [OLD, 0],
  [0, OPEN],
] as const

const folder = mkdtempSync(join(tmpdir(), 'billonce-bench-'))
const server = await newDatabase()
const pool = new pg.Pool({ connectionString: server.url })
const journals: JournalStore[] = []
const page = await openInChromium(`
  import { indexedDbJournal } from 'billonce/stores/indexeddb'
  import * as work from './due-handlers.ts'

  const journals = {}
  export const fill = (name, ...sizes) => work.fill((journals[name] = indexedDbJournal({ name })), ...sizes)
  export const measureMs = (name) => work.measureMs(journals[name])`)

/** Fills a new journal, and returns the function that measures it. */
type Prepare = (name: string, old: number, open: number) => Promise<() => Promise<number>>

const inNode =
  (create: (name: string) => JournalStore): Prepare =>
  async (name, old, open) => {
    const journal = create(name)
    journals.push(journal)
    await fill(journal, old, open)
    return () => measureMs(journal)
  }
const JOURNALS: Record<string, Prepare> = {
  SQLite: inNode((name) => sqliteJournal({ path: join(folder, `${name}.sqlite`) })),
  PostgreSQL: inNode((schema) => postgresJournal({ pool, schema })),
  async 'IndexedDB in Chromium'(name, old, open) {
    await page.call(`fill('${name}', ${old}, ${open})`)
    return () => page.call<number>(`measureMs('${name}')`)
  },
}

try {
  const rows = []
  for (const [title, prepare] of Object.entries(JOURNALS)) {
    progress(title)
    const subjects = []
    for (const [old, open] of SIZES)
      subjects.push({ measure: await prepare(`old_${old}_open_${open}`, old, open), rounds: [] as number[] })
    for (let round = firstRound; round <= ROUNDS; round += 1) {
      for (const { measure, rounds } of subjects) {
        const ms = await measure()
        if (round > 0) rounds.push(ms)
      }
    }
    const [alone = [], ...others] = subjects.map(({ rounds }) => rounds)
    rows.push([title, median(alone), ...others.flatMap((rounds) => [median(rounds), median(ratios(rounds, alone))])])
  }
  progress()
  const head = ['journal', 'alone, ms', `beside ${OLD} old, ms`, 'ratio', `beside ${OPEN} open, ms`, 'ratio']
  report({ name: 'handlers', tables: [{ title: 'Finding ten due handlers', head, rows }] })
} finally {
  await page.close()
  for (const journal of journals) await journal.close()
  await pool.end()
  await server.stop()
  await rm(folder, { recursive: true, force: true })
}
