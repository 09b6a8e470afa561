/** Runs the store suite on the SQLite journal, and tests its batching and lazy syncing. */
import { execFile, spawnSync } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { mkdtempSync, readFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { promisify } from 'node:util'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { sqliteJournal } from '../../../src/journals/sqlite/journal.ts'
import { sampleEntry, storeSuite } from '../../../src/testing/store-suite.ts'
import type { StoreLocation } from '../../../src/testing/store-suite.ts'
import { fastTmpdir } from '../../support/fast-tmpdir.ts'
import { removeTree } from '../../support/files.ts'
import { bundleProgram, nodeArguments } from '../../support/node-program.ts'
import {
  testAcceptedAlerts,
  testAtomicRemoval,
  testCustomerFilter,
  testLargeEntries,
  testListingOrder,
} from '../own-cases.ts'

// Generous timeouts, because disks and process startup are slow on a busy machine.
vi.setConfig({ testTimeout: 120_000, hookTimeout: 60_000 })

const canTrace = spawnSync('strace', ['-f', '-o', '/dev/null', 'true']).status === 0
if (!canTrace) process.stderr.write('SKIPPED: flushes were not counted, strace is missing or not allowed here\n')

describe('sqliteJournal', () => {
  const createPlace = (): StoreLocation => {
    const folder = mkdtempSync(join(fastTmpdir(), 'billonce-'))
    const path = join(folder, 'journal.sqlite')
    let busyTimeoutMs = 30_000
    return {
      // Vary a setting so that each journal gets its own thread and connection, as in another process.
      open: () => sqliteJournal({ path, busyTimeoutMs: busyTimeoutMs++ }),
      keeps: true,
      // oxlint-disable-next-line typescript/require-await -- the contract's promise
      async editText({ key, endpoint }, edit) {
        const db = new DatabaseSync(path)
        const found = db.prepare('SELECT entry FROM entries WHERE key = ? AND endpoint = ?').get(key, endpoint)
        const text = edit(String(found?.['entry']))
        db.prepare('UPDATE entries SET entry = ? WHERE key = ? AND endpoint = ?').run(text, key, endpoint)
        db.close()
      },
      dispose: () => removeTree(folder),
    }
  }
  for (const { name, run } of storeSuite(createPlace)) test(`${name}`, run)
  testListingOrder(createPlace)
  testLargeEntries(createPlace)
  testAcceptedAlerts(createPlace)
  testCustomerFilter(createPlace)
  testAtomicRemoval(createPlace)

  test('serves more concurrent reads than a function can take arguments', { tags: 'full' }, async () => {
    const place = createPlace()
    const journal = await place.open()
    onTestFinished(() => place.dispose())

    const times = await Promise.all(Array.from({ length: 150_000 }, () => journal.knowsSinceMs('usage')))

    expect(new Set(times).size).toBe(1)
    await journal.close()
  })
})

test('yields to the event loop while settling a large batch', { tags: 'full' }, async () => {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-'))
  const journal = sqliteJournal({ path: join(folder, 'journal.sqlite') })

  try {
    await journal.countOpen()
    let turn = 0
    let isOver = false
    const countTurns = (): void => {
      turn += 1
      if (!isOver) setImmediate(countTurns)
    }
    setImmediate(countTurns)
    const goneOn = new Map<number, number>()
    const insert = async (index: number): Promise<void> => {
      const operationId = `order-${index}`
      expect(await journal.insert(sampleEntry({ key: randomUUID(), operationId }), [])).toEqual({ inserted: true })
      goneOn.set(turn, (goneOn.get(turn) ?? 0) + 1)
    }
    await Promise.all(Array.from({ length: 400 }, (_, index) => insert(index)))
    isOver = true
    // At most 32 per turn, or twice that if another message arrives in the same turn.
    expect(Math.max(...goneOn.values())).toBeLessThanOrEqual(64)
  } finally {
    await journal.close()
    removeTree(folder)
  }
})

describe("settle: 'lazy'", { tags: 'full' }, () => {
  test('makes a receipt visible to other connections at once, and keeps it after closing', async () => {
    const folder = mkdtempSync(join(tmpdir(), 'billonce-'))

    try {
      const path = join(folder, 'journal.sqlite')
      const entry = sampleEntry({ state: 'sending' })
      const settled = { ...sampleEntry({ state: 'succeeded' }), version: 2 }
      const lazy = sqliteJournal({ path, settle: 'lazy' })
      const other = sqliteJournal({ path })
      await lazy.insert(entry, [])
      expect(await lazy.replace(settled)).toBe(true)
      expect(await other.get(entry.endpoint, entry.key)).toEqual(settled)
      await lazy.close()
      await other.close()
      const later = sqliteJournal({ path })
      expect(await later.get(entry.endpoint, entry.key)).toEqual(settled)
      await later.close()
    } finally {
      removeTree(folder)
    }
  })

  test.skipIf(!canTrace)('delays the fsync only for receipts, not for attempts or rejections', async () => {
    const folder = mkdtempSync(join(tmpdir(), 'billonce-'))

    try {
      const program = await bundleProgram(join(import.meta.dirname, '../programs/lazy.ts'))
      const counts = { flushed: 0, lazy: 0 }
      let mostLazy = 0
      for (const settle of ['flushed', 'lazy'] as const) {
        const trace = join(folder, `${settle}.trace`)
        const traced = [...nodeArguments, program, join(folder, `${settle}.sqlite`), settle]
        const calls = ['-f', '--seccomp-bpf', '-s', '400', '-e', 'trace=fsync,fdatasync,write', '-o', trace]
        await promisify(execFile)('strace', [...calls, process.execPath, ...traced])
        // Count the fsyncs between two marks.
        const lines = readFileSync(trace, 'utf8').split('\n')
        const isFlush = (line: string): boolean =>
          /(?:fsync|fdatasync)(?:\(| resumed)/.test(line) && line.endsWith(' = 0')
        const between = (from: string, to: string): number =>
          lines
            .slice(
              lines.findIndex((line) => line.includes(`mark ${from}`)),
              lines.findIndex((line) => line.includes(`mark ${to}`)),
            )
            .filter(isFlush).length
        counts[settle] = between('receipts', 'waited')
        // One fsync per 50 ms, so more on a slow machine. A checkpoint adds two.
        const [, tookMs = 0] = / after (\d+) ms/.exec(lines.find((line) => line.includes('mark waited')) ?? '') ?? []
        mostLazy = 4 + Number(tookMs) / 50
        expect(between('begin', 'begun')).toBeGreaterThanOrEqual(20)
        expect(between('refusals', 'refused')).toBeGreaterThanOrEqual(20)
        // The timer syncs the last receipt.
        expect(between('receipts', 'waited')).toBeGreaterThanOrEqual(1)
      }
      expect(counts.flushed).toBeGreaterThanOrEqual(20)
      expect(counts.lazy).toBeLessThan(Math.max(counts.flushed / 2, mostLazy))
    } finally {
      removeTree(folder)
    }
  })
})
