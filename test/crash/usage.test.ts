/**
 * Kills a worker four times while it reports usage to Stripe and responses get lost. Stripe must count each event once.
 */
// @module-tag full
import { loseResponse } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { createStripe } from 'billonce/testing/stripe'
import { spawn } from 'node:child_process'
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, test } from 'vitest'
import { removeTree } from '../support/files.ts'
import { shareOf } from '../support/length.ts'
import { bundleProgram, nodeArguments } from '../support/node-program.ts'

const EVENTS = shareOf(10_000)
const program = await bundleProgram(join(import.meta.dirname, 'programs/usage.ts'))

test(`reports ${EVENTS} events to Stripe once each across four kills`, { timeout: 300_000 }, async () => {
  const stripe = createStripe({ faults: [loseResponse({ probability: 0.02, seed: 12 })] })
  await using server = await startServer(stripe)
  const folder = mkdtempSync(join(tmpdir(), 'billonce-usage-'))
  const args = [...nodeArguments, program, join(folder, 'journal.sqlite'), server.url, String(EVENTS)]
  let worker: ChildProcess | undefined
  const { usage, requests } = stripe.ledger

  try {
    for (let kill = 1; kill <= 4; kill += 1) {
      worker = spawn(process.execPath, args, { stdio: 'inherit' })
      const ended = once(worker, 'close')
      // Wait for progress instead of a fixed time, so that a slow machine tests as much.
      while (usage.length < (kill * EVENTS) / 20) await sleep(5)
      worker.kill('SIGKILL')
      expect(await ended).toEqual([null, 'SIGKILL'])
    }
    worker = spawn(process.execPath, args, { stdio: 'inherit' })
    expect(await once(worker, 'close')).toEqual([0, null])
    expect(usage).toHaveLength(EVENTS)
    expect(new Set(usage.map(({ identifier }) => identifier)).size).toBe(EVENTS)
    expect(requests.filter(({ faults }) => faults.includes('lose-reply')).length).toBeGreaterThan(EVENTS / 200)
  } finally {
    worker?.kill('SIGKILL')
    removeTree(folder)
  }
})
