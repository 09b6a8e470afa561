/** Kills a shop's backend at several points of a Stripe payment and restarts it. No webhooks are delivered. */
import { backend, createBillingClient, memoryJournal } from 'billonce'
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

// Each POST to Stripe takes 300 ms. Early kills interrupt the create, and later ones the confirm or what follows it.
test.each(casesOfRun([500, 100, 250, 350, 650, 800]))(
  'charges once, within 5 s of the restart, when the backend is killed after %i ms',
  async (killAtMs) => {
    const stripe = createStripe({ latencyMs: 300 })
    const server = await startServer(stripe)
    const folder = mkdtempSync(join(tmpdir(), 'billonce-shop-'))

    const port = String(await findFreePort())
    const start = async (): Promise<ChildProcess> => {
      const args = [...nodeArguments, program, join(folder, 'journal.sqlite'), server.url, port]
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
      await sleep(killAtMs)
      shop.kill('SIGKILL')
      shop = await start()
      const isUpAtMs = Date.now()
      expect(await outcome).toMatchObject({ status: 'succeeded' })
      expect(Date.now() - isUpAtMs).toBeLessThan(5000)
      expect(stripe.ledger.charges).toHaveLength(1)
    } finally {
      shop.kill('SIGKILL')
      await page.close()
      await server.close()
      removeTree(folder)
    }
  },
  30_000,
)
