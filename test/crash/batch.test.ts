/** Kills a worker while a batch request is in flight. No event may be lost or duplicated. */
// @module-tag full
import { spawn } from 'node:child_process'
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdtempSync, readFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { createBillingClient } from 'billonce'
import { fetchInBatches, standardBatches } from 'billonce/batch'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi, loseResponse } from 'billonce/testing'
import type { LedgerRequest } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { expect, test } from 'vitest'
import { removeTree } from '../support/files.ts'
import { isLong } from '../support/length.ts'
import { bundleProgram, nodeArguments } from '../support/node-program.ts'

const program = await bundleProgram(join(import.meta.dirname, 'programs/batch.ts'))
const KILLS = isLong ? 6 : 3

/** Reads job numbers from the worker's log. It logs to a file, because a pipe may lose buffered output on a kill. */
function said(log: string, word: string): number[] {
  const text = existsSync(log) ? readFileSync(log, 'utf8') : ''
  return Array.from(text.matchAll(new RegExp(`^${word} (\\d+)$`, 'gm')), ([, number]) => Number(number))
}

test('bills every event once when the worker is repeatedly killed mid-batch', async () => {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-batch-'))
  const path = join(folder, 'journal.sqlite')
  const log = join(folder, 'log')
  // Some batch responses are lost, and some omit items. The latency leaves time for the kill.
  const fakeApi = createFakeApi({
    latencyMs: 20,
    faults: [loseResponse({ kind: 'batch', probability: 0.2 }), loseResponse({ kind: 'usage', probability: 0.05 })],
  })
  const server = await startServer(fakeApi)
  const isOnTheWire = ({ kind, sent }: LedgerRequest): boolean => kind === 'batch' && sent === undefined
  const children: ChildProcess[] = []
  let batchesKilled = 0

  try {
    for (let kill = 0; kill < KILLS; kill += 1) {
      const next = 1 + Math.max(0, ...said(log, 'begun'))
      const child = spawn(process.execPath, [...nodeArguments, program, path, server.url, log, String(next)], {
        stdio: ['ignore', 'ignore', 'inherit'],
      })
      children.push(child)
      // Wait for progress instead of a fixed time, so that a slow machine tests as much.
      const before = fakeApi.ledger.effects.length
      const isTime = (): boolean =>
        fakeApi.ledger.effects.length >= before + 40 && fakeApi.ledger.requests.some(isOnTheWire)
      while (!isTime()) await sleep(1)
      child.kill('SIGKILL')
      batchesKilled += fakeApi.ledger.requests.filter(isOnTheWire).length
      await once(child, 'close')
    }
    fakeApi.faults.clear()
    const journal = sqliteJournal({ path })
    const billing = createBillingClient({
      baseUrl: server.url,
      scope: 'org_42/test',
      // Same credentials as the worker, because the server stores keys per account.
      credentials: { authorization: 'Bearer sk_test' },
      journal,
      concurrency: 100,
      fetch: fetchInBatches(standardBatches()),
    })
    const stop = billing.start()
    await expect.poll(async () => (await journal.countOpen()).length, { timeout: 60_000, interval: 100 }).toBe(0)
    stop()
    const { effects, requests } = fakeApi.ledger
    const done = new Set(effects.map(({ params }) => (params['metadata'] as { operation: string }).operation))
    const missing = said(log, 'queued').filter((number) => !done.has(`job-${number}`))
    expect(missing).toEqual([])
    expect(fakeApi.ledger.duplicates()).toEqual([])
    expect(fakeApi.ledger.summary().keysWithOtherBytes).toBe(0)
    // A call that was running at a kill may or may not have been stored.
    expect(effects.length).toBeLessThanOrEqual(said(log, 'begun').length)
    expect(batchesKilled).toBeGreaterThanOrEqual(KILLS)
    const items = requests.filter(({ batch }) => batch !== undefined).length
    expect(items / requests.filter(({ kind }) => kind === 'batch').length).toBeGreaterThan(2)
    await billing.close()
    await journal.close()
  } finally {
    for (const child of children) child.kill('SIGKILL')
    await server.close()
    removeTree(folder)
  }
}, 180_000)
