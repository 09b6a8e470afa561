/**
 * Compares a journal that has a million settled entries with a small or empty one: opening it, listing open entries,
 * writing and pruning. Also checks that the file stops growing when pruning keeps up with new entries. Set
 * BENCH_FINALS=100000 for another size.
 */
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { mkdtempSync, statSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { createBillingClient } from 'billonce'
import { prune } from 'billonce/admin'
import type { JournalStore } from 'billonce/extend'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { build } from 'esbuild'
import { programText } from '../test/support/thread-as-text.ts'
import { DAY_MS, fillJournal, measureLoad, createOperation, createWork } from './journal-work.ts'
import { median, progress, quantile, ratios, report } from './report.ts'
import { firstRound, roundsOr, sized } from './size.ts'

const ROUNDS = roundsOr(9)
const FINALS = Number(process.env['BENCH_FINALS'] ?? sized(1_000_000, 1000))
const SLICE_MS = sized(500, 20)
/** Operations per caller (of 64) in each round of the steady-state test. */
const EACH = sized(150, 5)
const OPENS = 100

const folder = mkdtempSync(join(tmpdir(), 'billonce-bench-'))
const [small, large, empty, steady] = ['small', 'large', 'empty', 'steady'].map((name) =>
  join(folder, `${name}.sqlite`),
) as [string, string, string, string]
const journals: JournalStore[] = []
const open = (path: string): JournalStore => {
  const journal = sqliteJournal({ path })
  journals.push(journal)
  return journal
}
const template = createOperation().begun

// Use the bundled worker thread. Running it from source would load Node's TypeScript parser, which users never do.
const child = join(folder, 'child.mjs')
const contents = `export const program = ${JSON.stringify(await programText())}`
await build({
  entryPoints: [join(import.meta.dirname, 'journal-child.ts')],
  outfile: child,
  bundle: true,
  platform: 'node',
  format: 'esm',
  conditions: ['billonce-source'],
  plugins: [
    { name: 'thread-as-text', setup: (all) => all.onLoad({ filter: /sqlite.program\.ts$/ }, () => ({ contents })) },
  ],
})

/** Measures in a child process. */
async function openIn(path: string): Promise<{ tookMs: number; count: number; mb: number }> {
  const { stdout } = await promisify(execFile)(process.execPath, ['--expose-gc', child, 'open', path])
  return JSON.parse(stdout) as { tookMs: number; count: number; mb: number }
}

/** A client that prunes entries that were settled this many days ago, including their operation IDs. */
async function pruneOlder(journal: JournalStore, days: number): Promise<{ ms: number; operations: number }> {
  const { endpoint, scope } = template
  const client = createBillingClient({ baseUrl: endpoint, scope, journal })
  const beganMs = performance.now()
  const { operations } = await prune(client, {
    bodiesAfterMs: Math.round(days * DAY_MS),
    entriesAfterMs: { usage: Math.round(days * DAY_MS) },
  })
  return { ms: performance.now() - beganMs, operations }
}

const megabytes = (path: string): number =>
  ['', '-wal'].reduce((sum, end) => sum + (statSync(path + end, { throwIfNoEntry: false })?.size ?? 0), 0) / 2 ** 20

try {
  progress(`making a file with ${FINALS} entries`)
  await fillJournal(small, 1000, OPENS)
  await fillJournal(large, FINALS, OPENS)
  const largeMb = megabytes(large)

  const opened = { small: [] as number[], large: [] as number[], smallMb: [] as number[], largeMb: [] as number[] }
  for (let round = firstRound; round <= ROUNDS; round += 1) {
    const [one, other] = [await openIn(small), await openIn(large)]
    assert.deepEqual([one.count, other.count], [OPENS, OPENS], 'open entries')
    if (round === 0) continue
    opened.small.push(one.tookMs)
    opened.large.push(other.tookMs)
    opened.smallMb.push(one.mb)
    opened.largeMb.push(other.mb)
    progress(`round ${round} of ${ROUNDS}: open and list`)
  }

  const [inLarge, inEmpty, inSmall] = [open(large), open(empty), open(small)]
  const rates = { empty: [] as number[], large: [] as number[] }
  const beginP99Ms: number[] = []
  for (let round = firstRound; round <= ROUNDS; round += 1) {
    const beside = await measureLoad(createWork(inEmpty), 64, SLICE_MS)
    const filled = await measureLoad(createWork(inLarge), 64, SLICE_MS)
    const begins = await measureLoad(async () => void (await inLarge.insert(createOperation().begun, [])), 8, SLICE_MS)
    if (round === 0) continue
    rates.empty.push(beside.rate)
    rates.large.push(filled.rate)
    beginP99Ms.push(quantile(begins.tookMs, 0.99))
    progress(`round ${round} of ${ROUNDS}: rate and begins`)
  }

  // First with nothing due in either journal. Then with 2 % of the large one due, during concurrent writes.
  const idle = { small: [] as number[], large: [] as number[] }
  for (let round = firstRound; round <= ROUNDS; round += 1) {
    const [one, other] = [await pruneOlder(inSmall, 3650), await pruneOlder(inLarge, 3650)]
    if (round === 0) continue
    idle.small.push(one.ms)
    idle.large.push(other.ms)
  }
  progress('pruning while others work')
  const before = await measureLoad(createWork(inLarge), 8, 4 * SLICE_MS)
  let isPruning = true
  const during: number[] = []
  const working = (async () => {
    while (isPruning) during.push(...(await measureLoad(createWork(inLarge), 8, 100)).tookMs)
  })()
  const pruned = await pruneOlder(inLarge, 90 * (1 - 1 / 50))
  isPruning = false
  await working
  assert.ok(pruned.operations >= Math.floor(FINALS / 50), `only ${pruned.operations} operations were pruned`)

  // Steady state: each round settles some entries and then prunes them all.
  const sizes: number[] = []
  const inSteady = open(steady)
  for (let round = 0; round < 10; round += 1) {
    await Promise.all(
      Array.from({ length: 64 }, async () => {
        for (let count = 0; count < EACH; count += 1) await createWork(inSteady)()
      }),
    )
    const { operations } = await pruneOlder(inSteady, 0)
    assert.equal(operations, 64 * EACH, 'operations that came and went')
    sizes.push(megabytes(steady))
    progress(`round ${round + 1} of 10: in and out`)
  }
  progress()

  const ofFinals = `${FINALS.toLocaleString('en')} final`
  report({
    name: 'growth',
    tables: [
      {
        title: 'Open the journal in a new process and list its 100 open entries, thread included',
        head: ['file', 'ms', 'ratio', 'memory MB', 'file MB'],
        rows: [
          ['1,000 final', median(opened.small), 1, median(opened.smallMb), megabytes(small)],
          [ofFinals, median(opened.large), median(ratios(opened.large, opened.small)), median(opened.largeMb), largeMb],
        ],
      },
      {
        title: 'Begin and settle, 64 at a time',
        head: ['file', 'operations/s', 'ratio', 'p99 of begins, 8 at a time, ms'],
        rows: [
          ['empty at first', median(rates.empty), 1, ''],
          [ofFinals, median(rates.large), median(ratios(rates.large, rates.empty)), median(beginP99Ms)],
        ],
      },
      {
        title: 'Pruning',
        head: ['', 'ms', 'operations removed', 'p50 ms of calls, 8 at a time', 'p99 ms'],
        rows: [
          ['1,000 final, nothing due', median(idle.small), 0, '', ''],
          [`${ofFinals}, nothing due`, median(idle.large), 0, '', ''],
          ['before', '', '', median(before.tookMs), quantile(before.tookMs, 0.99)],
          [
            'a fiftieth due, while calls are made',
            pruned.ms,
            pruned.operations,
            median(during),
            quantile(during, 0.99),
          ],
        ],
      },
      {
        title: `File size when ${64 * EACH} operations come and go, round after round`,
        head: ['round', ...sizes.map((_mb, index) => String(index + 1))],
        rows: [['MB', ...sizes]],
      },
    ],
    summary: [
      { name: `open and list, ${ofFinals} / 1,000`, measured: median(ratios(opened.large, opened.small)) },
      { name: 'memory, thread included, MB', measured: median(opened.largeMb) },
      { name: `rate, ${ofFinals} / empty`, measured: median(ratios(rates.large, rates.empty)) },
      { name: 'p99 of begins, 8 at a time, ms', measured: median(beginP99Ms) },
      { name: 'file size, last round / sixth', measured: (sizes.at(-1) ?? 0) / (sizes[5] ?? 0) },
    ],
    details: { opened, rates, beginP99Ms, idle, sizes },
  })
} finally {
  for (const journal of journals) await journal.close()
  await rm(folder, { recursive: true, force: true })
}
