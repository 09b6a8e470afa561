/**
 * Runs docs/guides/worker/invoices.md as two processes on real queues: on BullMQ as printed, and on pg-boss with shorter
 * delays. The scenarios mostly wait, so they run at the same time, each with its own servers.
 */
// @module-tag full
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { createFakeApi, status } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { Client } from 'pg'
import { beforeAll, describe, expect, test, vi } from 'vitest'
import type { TestContext } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'
import { fastTmpdir } from '../support/fast-tmpdir.ts'
import { removeTree } from '../support/files.ts'
import { installApp } from '../support/install-app.ts'
import { bundleProgram } from '../support/node-program.ts'
import { isOurServer, startPostgres } from '../support/postgres.ts'
import { startRedis } from '../support/redis.ts'
import { buildProgram, INVOICES_TABLE, startReplica, USE_PG_BOSS } from './backend-replica.ts'

interface Backend {
  program: string
  readonly needsRedis: boolean
}

type Order = ReturnType<typeof createOrder>

/** The amount identifies an order in the API's ledger, whatever its key. */
const createOrder = (amount: number, paymentMethod = 'pm_1') => ({
  id: `order-${amount}`,
  amount,
  currency: 'usd',
  paymentMethod,
})

const ORDERS = Array.from({ length: 50 }, (_, index) => createOrder(1000 + index))
/** A client sends one charge at a time until it has had a response, so a backlog begins after these. */
const PROMPT_CHARGES = 10
/** The orders whose jobs can come later than a backlog. */
const LATE_ORDERS = ORDERS.slice(40)

/** Long enough for a lease to expire, in case a process could not release it. */
const waitFor = (check: () => unknown) => vi.waitFor(check, { timeout: 150_000, interval: 250 })

async function setUp({ program, needsRedis }: Backend, { onTestFinished }: TestContext) {
  // Each replica has its own token for the same account, so that the API can tell whose charge is in flight.
  const api = createFakeApi({ accounts: { first: 'shop', second: 'shop' } })
  const heldTokens = new Set<string | undefined>()
  let responsesReleased: Promise<void> | undefined
  const server = await startServer({
    async handle(request) {
      const response = await api.handle(request)
      if (api.ledger.effects.length <= PROMPT_CHARGES) return response

      heldTokens.add(new Headers(request.headers).get('authorization') ?? undefined)
      await responsesReleased
      return response
    },
  })
  onTestFinished(() => server.close())
  const redis = needsRedis ? await startRedis() : undefined
  onTestFinished(() => redis?.stop())
  const database = await startPostgres([], fastTmpdir())
  onTestFinished(() => database.stop())

  async function query(sql: string, ...values: string[]) {
    const client = new Client(database.url)
    await client.connect()
    try {
      return await client.query<{ id: string }>(sql, values)
    } finally {
      await client.end()
    }
  }
  await query('CREATE TABLE events (name text, id text)')
  await query(INVOICES_TABLE)

  async function start(token: string) {
    const env = {
      BILLING_URL: server.url,
      BILLING_TOKEN: token,
      DATABASE_URL: database.url,
      REDIS_URL: redis?.url ?? '',
    }
    const replica = startReplica(program, env)
    onTestFinished(async () => void (await replica.stop('SIGKILL')))
    await replica.ready
    return replica
  }
  const [first, second] = await Promise.all([start('first'), start('second')])

  let jobCount = 0
  /** Inserts the new invoices, and queues a job for each order that is due. */
  async function add(orders: readonly Order[], due = orders) {
    await query(
      `INSERT INTO invoices (id, amount, currency, payment_method)
       SELECT * FROM json_to_recordset($1) AS (id text, amount int, currency text, "paymentMethod" text)
       ON CONFLICT DO NOTHING`,
      JSON.stringify(orders),
    )
    await queueJobs(due)
  }

  async function queueJobs(orders: readonly Order[]) {
    jobCount += orders.length
    expect(await second.run('add', orders)).toBeNull()
  }

  async function storeCard({ id, paymentMethod }: Order) {
    await query('UPDATE invoices SET payment_method = $2, may_retry_at = now() WHERE id = $1', id, paymentMethod)
  }

  async function listOrders(event: 'shipped' | 'asked') {
    const { rows } = await query('SELECT DISTINCT id FROM events WHERE name = $1 ORDER BY id', event)
    return rows.map(({ id }) => id)
  }

  /**
   * Resolves when both replicas have a charge in flight, and more are waiting. The API charges, but
   * does not respond until the returned function is called.
   */
  async function buildBacklog(late: readonly Order[] = []) {
    let release = () => {}
    responsesReleased = new Promise((resolve) => (release = resolve))

    await add(
      ORDERS,
      ORDERS.filter((order) => !late.includes(order)),
    )
    await waitFor(() => expect(heldTokens.size, 'replicas with a charge in flight').toBe(2))
    return release
  }

  const waitForJobs = () => waitFor(async () => expect(await second.run('countCompleted'), 'completed').toBe(jobCount))

  async function expectBilledOnce(orders: readonly Order[]) {
    await waitForJobs()
    await waitFor(async () => expect(await listOrders('shipped')).toEqual(orders.map(({ id }) => id)))

    const billed = api.ledger.effects.map(({ params }) =>
      createOrder(Number(params['amount']), String(params['paymentMethod'])),
    )
    expect(billed.toSorted((a, b) => a.amount - b.amount)).toEqual(orders)
    expect(await second.run('check')).toBe('passed')
    expect(await second.stop('SIGTERM'), 'exit code').toBe(0)
  }

  return {
    api,
    database,
    first,
    second,
    needsRedis,
    add,
    queueJobs,
    storeCard,
    listOrders,
    buildBacklog,
    waitForJobs,
    expectBilledOnce,
  }
}

async function playDatabaseOutage({
  database,
  needsRedis,
  buildBacklog,
  queueJobs,
}: Awaited<ReturnType<typeof setUp>>) {
  // Only a queue outside the database can take jobs during the outage.
  const release = await buildBacklog(needsRedis ? LATE_ORDERS : [])
  await database.crash()
  release()
  if (needsRedis) await queueJobs(LATE_ORDERS)
  await sleep(4000)
  await database.start()
}

function testScenarios(backend: Backend) {
  test.concurrent('stops on SIGTERM while the API hangs, and the other replica finishes', async (context) => {
    const shop = await setUp(backend, context)
    const release = await shop.buildBacklog()

    expect(await shop.first.stop('SIGTERM'), 'exit code').toBe(0)
    release()

    await shop.expectBilledOnce(ORDERS)
  })

  test.concurrent('bills each order once after a kill', async (context) => {
    const shop = await setUp(backend, context)
    const release = await shop.buildBacklog()

    await shop.first.stop('SIGKILL')
    release()

    await shop.expectBilledOnce(ORDERS)
  })

  test
    .runIf(isOurServer)
    .concurrent('bills each order once after four seconds without the database', async (context) => {
      const shop = await setUp(backend, context)

      await playDatabaseOutage(shop)

      await shop.expectBilledOnce(ORDERS)
      expect(await shop.first.stop('SIGTERM'), 'exit code').toBe(0)
    })

  test.concurrent('bills each order once after an API outage that outlasts its job', async (context) => {
    const shop = await setUp(backend, context)
    const orders = ORDERS.slice(0, 5)

    shop.api.faults.add(status(502))
    await shop.add(orders)
    await shop.waitForJobs()
    shop.api.faults.clear()

    await shop.expectBilledOnce(orders)
  })

  test.concurrent('stops on SIGTERM with a backlog, and the other replica finishes', async (context) => {
    const shop = await setUp(backend, context)
    const release = await shop.buildBacklog()

    const stopped = shop.first.stop('SIGTERM')
    release()

    expect(await stopped, 'exit code').toBe(0)
    await shop.expectBilledOnce(ORDERS)
  })

  test.concurrent("stays quiet after declines, and when either card's job runs again", async (context) => {
    const shop = await setUp(backend, context)
    const [paid, open, declined] = [createOrder(1000), createOrder(1001), createOrder(1002, 'pm_expired')] as const
    const firstCards = [paid, open, declined].map(({ amount }) => createOrder(amount, 'pm_declined'))
    const secondCards = [paid, open, declined]

    await shop.add(firstCards)
    await shop.waitForJobs()
    await waitFor(async () => expect(await shop.listOrders('asked')).toHaveLength(3))
    expect(await shop.second.run('check')).toBe('passed')

    shop.api.faults.add(status(502, { when: ({ body }) => body.includes(`"amount":${open.amount}`) }))
    for (const order of secondCards) await shop.storeCard(order)
    for (const jobs of [secondCards, [...firstCards, ...secondCards]]) {
      await shop.add(jobs)
      await shop.waitForJobs()
    }
    // A job ends once its charge is stored.
    await waitFor(() => expect(shop.api.ledger.effects).toHaveLength(1))
    shop.api.faults.clear()

    await shop.expectBilledOnce([paid, open])
    const withFirstCard = shop.api.ledger.requests.filter(({ body }) => body.includes('pm_declined'))
    expect(new Set(withFirstCard.map(({ key }) => key)).size, 'keys of the first cards').toBe(3)
  })
}

describe('pg-boss', () => {
  const backend = { program: '', needsRedis: false }

  beforeAll(async () => {
    const code = buildProgram([
      ...USE_PG_BOSS,
      ['retryDelay: 5', 'retryDelay: 1'],
      ['withinMs: 8000', 'withinMs: 500'],
      ['  journal,', '  journal, retry: { maxAttempts: 2, baseDelayMs: 50 },'],
    ])
    // Inside the repository, so that the imports resolve.
    const source = join(repositoryRoot, '.cache/backend-pg-boss.mjs')
    mkdirSync(join(repositoryRoot, '.cache'), { recursive: true })
    writeFileSync(source, code)
    backend.program = await bundleProgram(source)
  })

  testScenarios(backend)
})

describe('BullMQ', { tags: 'long' }, () => {
  const backend = { program: '', needsRedis: true }
  let folder = ''

  beforeAll(() => {
    folder = installApp('bullmq')
    backend.program = join(folder, 'backend.js')
    writeFileSync(backend.program, buildProgram([]))
    return () => removeTree(folder)
  }, 300_000)

  testScenarios(backend)

  test
    .runIf(isOurServer)
    .concurrent('leaves orders unbilled with the default retries, and reports their jobs', async (context) => {
      const program = join(folder, 'default-retries.js')
      writeFileSync(program, buildProgram([['{ connection, defaultJobOptions }', '{ connection }']]))
      const shop = await setUp({ ...backend, program }, context)

      await playDatabaseOutage(shop)

      await waitFor(async () => {
        const failedCount = ORDERS.length - Number(await shop.second.run('countCompleted'))
        expect(await shop.second.run('check')).toBe(`Error: 0 billing alerts, ${failedCount} failed jobs`)
      })
      expect(shop.api.ledger.effects.length).toBeLessThan(ORDERS.length)
    })
})
