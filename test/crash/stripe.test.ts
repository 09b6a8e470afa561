/** Kills a shop's backend at several points of a Stripe payment and restarts it. No webhooks are delivered. */
import { backend, createBillingClient, memoryJournal } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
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
import { casesOfRun } from '../support/length.ts'
import { findFreePort } from '../support/free-port.ts'
import { bundleProgram, nodeArguments } from '../support/node-program.ts'

const program = await bundleProgram(join(import.meta.dirname, 'programs/shop.ts'))

/** Returns when the first lease in the journal expires, or `Infinity` if the payment has already finished. */
async function readLeaseEndMs(path: string): Promise<number> {
  const journal = sqliteJournal({ path })
  const { entries } = await journal.list({}, 10)
  await journal.close()
  return Math.min(...entries.map(({ claim }) => claim?.untilMs ?? Infinity))
}

// Each POST to Stripe takes 300 ms. Early kills interrupt the create, and later ones the confirm or what follows it.
test.each(casesOfRun([500, 100, 250, 350, 650, 800]))(
  'charges once, without waiting for the lease of a backend that is killed after %i ms',
  async (killAtMs) => {
    const stripe = createStripe({ latencyMs: 300 })
    const server = await startServer(stripe)
    const folder = mkdtempSync(join(tmpdir(), 'billonce-shop-'))
    const path = join(folder, 'journal.sqlite')

    const port = String(await findFreePort())
    const start = async (): Promise<ChildProcess> => {
      const args = [...nodeArguments, program, path, server.url, port]
      const shop = spawn(process.execPath, args, { stdio: ['ignore', 'pipe', 'inherit'] })
      await once(shop.stdout, 'data')
      return shop
    }
    let shop = await start()
    const page = createBillingClient({
      baseUrl: `http://127.0.0.1:${port}/billing`,
      scope: 'guest',
      dialect: backend(),
      journal: memoryJournal(),
    })
    try {
      const paymentMethod = stripe.token('pm_card_visa')
      const outcome = page.charge({ amount: 5000, currency: 'eur', paymentMethod }, { operationId: 'order-991' })
      await expect.poll(() => stripe.ledger.requests, { timeout: 30_000, interval: 5 }).not.toHaveLength(0)
      await sleep(killAtMs)
      shop.kill('SIGKILL')
      await once(shop, 'exit')
      const leaseEndMs = await readLeaseEndMs(path)
      shop = await start()

      expect(await outcome).toMatchObject({ status: 'succeeded' })
      expect(Date.now()).toBeLessThan(leaseEndMs)
      expect(stripe.ledger.charges).toHaveLength(1)
    } finally {
      shop.kill('SIGKILL')
      await page.close()
      await server.close()
      removeTree(folder)
    }
  },
)
