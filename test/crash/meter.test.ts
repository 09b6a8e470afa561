/** Repeatedly kills a process with a durable meter. Every stored count must be reported in exactly one batch. */
// @module-tag full
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi, loseResponse } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { expect, test } from 'vitest'
import { removeTree } from '../support/files.ts'
import { bundleProgram, nodeArguments } from '../support/node-program.ts'

const program = await bundleProgram(join(import.meta.dirname, 'programs/meter.ts'))
const KILLS = 8

function lastOf(output: string, words: string): number {
  return Math.max(
    0,
    ...Array.from(output.matchAll(new RegExp(`^${words} (\\d+)$`, 'gm')), ([, number]) => Number(number)),
  )
}

test('reports every count once when the meter process is repeatedly killed', async () => {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-meter-'))
  const path = join(folder, 'journal.sqlite')
  const fakeApi = createFakeApi({ faults: [loseResponse({ probability: 0.2, seed: 5 })] })
  const server = await startServer(fakeApi)
  const said = { begun: 0, counted: 0 }

  try {
    for (let kill = 0; kill < KILLS; kill += 1) {
      const child = spawn(process.execPath, [...nodeArguments, program, path, server.url], {
        stdio: ['ignore', 'pipe', 'inherit'],
      })
      let output = ''
      child.stdout.on('data', (chunk: Buffer) => {
        output += chunk.toString()
      })
      // Wait for progress instead of a fixed time, so that a slow machine tests as much.
      while (lastOf(output, 'counted exports') < 6 + 4 * kill) await sleep(1)
      child.kill('SIGKILL')
      await once(child, 'close')
      for (const name of ['exports', 'imports']) {
        said.begun += lastOf(output, `begun ${name}`)
        said.counted += lastOf(output, `counted ${name}`)
      }
    }
    fakeApi.faults.clear()
    const journal = sqliteJournal({ path })
    // Same credentials as the worker, because the server stores keys per account.
    const headers = { authorization: 'Bearer sk_test' }
    const billing = createBillingClient({ baseUrl: server.url, scope: 'org_42/test', credentials: headers, journal })
    await expect.poll(async () => (await billing.resume()).total, { timeout: 30_000 }).toBe(0)
    const { effects, requests } = fakeApi.ledger
    const reported = effects.reduce((sum, { params }) => sum + Number(params['quantity']), 0)
    expect(said.counted).toBeGreaterThan(KILLS * 10)
    // At each kill, up to two add() calls were running. They may or may not have been stored.
    expect(reported).toBeGreaterThanOrEqual(said.counted)
    expect(reported).toBeLessThanOrEqual(said.begun)
    expect(new Set(requests.map(({ key, body }) => `${key} ${body}`)).size).toBe(effects.length)
    expect(effects.length).toBeGreaterThan(KILLS)
    await billing.close()
    await journal.close()
  } finally {
    await server.close()
    removeTree(folder)
  }
}, 120_000)
