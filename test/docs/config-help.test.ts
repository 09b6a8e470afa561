/** Runs commands with the config module that `billonce help resume` prints. */
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createBillingClient } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi, loseResponse } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { expect, onTestFinished, test, vi } from 'vitest'
import { DAY_MS } from '../../src/core/util/time.ts'
import { BASE_URL, billonce, temporaryFolder } from '../cli/cli.ts'
import { repositoryRoot } from '../support/bundle.ts'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { casesOfRun } from '../support/length.ts'
import { coffee } from '../support/world.ts'

inlineSqliteThread()

/** The application's modules that the config module imports. */
const APP_FILES = {
  'refund.js': `import { jsonWrite } from 'billonce'
    export const refund = jsonWrite({ kind: 'refund', path: 'v1/refunds' })`,
  'billing-options.js': `export const isOwed = () => true
  export const handlers = {
    charge: ({ status, operationId }) => status === 'succeeded' && shipOrder(operationId),
  }`,
}

/** Leaves each write unsent. */
const SIGNED_OUT = { credentials: () => Promise.reject(new Error('Signed out.')) }

async function setUp() {
  // Inside the repository, so that `billonce` resolves by name.
  const cache = join(repositoryRoot, '.cache')
  mkdirSync(cache, { recursive: true })
  const folder = temporaryFolder(cache)
  const path = folder.file('journal.sqlite')
  const journal = sqliteJournal({ path })
  const api = createFakeApi()
  const server = await startServer(api)
  const [shipOrder, findByKey] = [vi.fn(), vi.fn()]
  vi.stubGlobal('shipOrder', shipOrder).stubGlobal('myProvider', { findByKey })
  onTestFinished(async () => {
    vi.unstubAllGlobals().useRealTimers()
    await journal.close()
    await server.close()
    folder.remove()
  })

  const { stdout } = await billonce(['help', 'resume'])
  const code = /^ {2}import .*?(?=^\S)/ms.exec(stdout)?.[0] ?? expect.fail('The help has no module.')
  const files = { ...APP_FILES, 'billonce.config.js': code.replace(BASE_URL, server.url) }
  for (const [name, text] of Object.entries(files)) writeFileSync(folder.file(name), text)

  const flags = ['--journal', path, '--config', folder.file('billonce.config.js')]
  return {
    api,
    shipOrder,
    findByKey,
    run: (command: string) => billonce([command, ...flags], { env: { BILLING_TOKEN: 'token' } }),
    createClient: (options: Partial<BillingClientOptions> = {}) => {
      const billing = createBillingClient({ baseUrl: server.url, scope: 'my-shop/live', journal, ...options })
      onTestFinished(() => billing.close())
      return billing
    },
  }
}

test('resume ships a paid order, and not a declined one', { tags: 'full' }, async () => {
  const { api, shipOrder, run, createClient } = await setUp()
  const billing = createClient(SIGNED_OUT)
  await billing.charge(coffee, { operationId: 'paid' })
  await billing.charge({ ...coffee, paymentMethod: 'pm_declined' }, { operationId: 'declined' })

  await run('resume')

  expect(await billing.find({ kind: 'charge', operationId: 'declined' })).toMatchObject({ status: 'rejected' })
  expect(api.ledger.effects).toHaveLength(1)
  expect(shipOrder).toHaveBeenCalledExactlyOnceWith('paid')
})

test("resume does not send a second scope's charge with the module's token", async () => {
  const { api, shipOrder, run, createClient } = await setUp()
  await createClient(SIGNED_OUT).charge(coffee, { operationId: 'live-order' })
  await createClient({ ...SIGNED_OUT, scope: 'my-shop/test' }).charge(coffee, { operationId: 'test-order' })

  await run('resume')

  expect(api.ledger.effects).toHaveLength(1)
  expect(shipOrder).toHaveBeenCalledExactlyOnceWith('live-order')
})

test.for(
  casesOfRun([
    ['paid', 'succeeded', 1],
    ['failed', 'rejected', 0],
    ['confirmed', 'accepted', 0],
  ] as const),
)('reconcile reads the status %s as %s, and ships %i times', async ([status, expected, parcels]) => {
  const { shipOrder, findByKey, run, createClient } = await setUp()
  const billing = createClient()
  const outcome = await billing.charge({ ...coffee, paymentMethod: 'pm_requires_action' }, { operationId: 'order-1' })
  if (outcome.status !== 'accepted') expect.fail(outcome.status)
  findByKey.mockResolvedValue({ id: outcome.receipt.id, status })

  await run('reconcile')

  expect(await billing.find({ kind: 'charge', operationId: 'order-1' })).toMatchObject({ status: expected })
  expect(shipOrder).toHaveBeenCalledTimes(parcels)
})

test('reconcile does not reject spent credits because no charge has their key', { tags: 'full' }, async () => {
  const { api, run, createClient } = await setUp()
  const billing = createClient({ retry: { maxAttempts: 1 } })
  api.faults.add(loseResponse())
  await billing.consumeCredits({ amount: 5 }, { operationId: 'image-1' })
  vi.setSystemTime(Date.now() + DAY_MS)
  await billing.resume() // The key has expired, so the retries stop.

  // Three look-ups that find nothing would reject the write.
  for (const _ of [1, 2, 3]) await run('reconcile')

  expect(api.ledger.effects).toHaveLength(1)
  expect(await billing.find({ kind: 'credits', operationId: 'image-1' })).toMatchObject({ status: 'unknown' })
})
