/** Many scopes on SQLite and PostgreSQL, in real time. */
import { execFile } from 'node:child_process'
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { createBillingClient } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { enqueueIn, postgresJournal } from 'billonce/postgres'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createTenants } from 'billonce/tenants'
import { createFakeApi } from 'billonce/testing'
import pg from 'pg'
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from 'vitest'
import { removeTree } from '../support/files.ts'
import { casesOfRun } from '../support/length.ts'
import { bundleProgram, nodeArguments } from '../support/node-program.ts'
import { newDatabase } from '../support/postgres.ts'
import type { PostgresServer } from '../support/postgres.ts'
import { BASE_URL } from '../support/world.ts'
import { SELF_KILL_SIGNAL } from '../support/platform.ts'
import { findAccount, getCredentials, leaveUsage, listBilled, usage } from './accounts.ts'

vi.setConfig({ testTimeout: 90_000, hookTimeout: 60_000 })

const WAIT = { timeout: 20_000 }
const folder = mkdtempSync(join(tmpdir(), 'billonce-tenants-'))
let server: PostgresServer
let pool: pg.Pool
let queries: string[] = []

beforeAll(async () => {
  server = await newDatabase()
  pool = new pg.Pool({ connectionString: server.url })
  pool.on('connect', (client) => {
    const query = client.query.bind(client) as (...args: unknown[]) => unknown
    Object.assign(client, { query: (...args: unknown[]) => (queries.push(JSON.stringify(args[0])), query(...args)) })
  })
})
afterAll(async () => {
  await pool?.end()
  await server?.stop()
  removeTree(folder)
})

const runProgram = async (name: string, ...args: string[]) =>
  await promisify(execFile)(process.execPath, [
    ...nodeArguments,
    '--expose-gc',
    await bundleProgram(join(import.meta.dirname, 'programs', name)),
    ...args,
  ])

function setUp(journal: JournalStore) {
  const fakeApi = createFakeApi({ accounts: findAccount })
  const options = { baseUrl: BASE_URL, journal, fetch: fakeApi.fetch, credentials: getCredentials }
  const tenants = createTenants(options)
  onTestFinished(async () => {
    await tenants.close()
    await journal.close()
  })
  return { tenants, fakeApi, options }
}

// Only on Linux can a worker tell that the holder of a lease has died.
test.runIf(process.platform === 'linux').each(casesOfRun(['SQLite', 'PostgreSQL']))(
  'delivers every tenant of a killed worker on %s',
  { tags: 'full' },
  async (name) => {
    const path = join(folder, 'killed.sqlite')
    await expect(runProgram('killed-worker.ts', name === 'SQLite' ? path : server.url)).rejects.toMatchObject({
      signal: SELF_KILL_SIGNAL,
    })
    const { tenants, fakeApi } = setUp(name === 'SQLite' ? sqliteJournal({ path }) : postgresJournal({ pool }))

    // With a backlog, `start()` first waits for a random part of two seconds.
    const random = vi.spyOn(Math, 'random').mockReturnValue(0.05)
    onTestFinished(() => random.mockRestore())
    tenants.start()
    await expect.poll(() => listBilled(fakeApi), WAIT).toEqual(['counting', 'sending'])
  },
)

test.each(['SQLite', 'PostgreSQL'])('two concurrent resume() calls bill each tenant once on %s', async (name) => {
  const open = (): JournalStore =>
    name === 'SQLite'
      ? sqliteJournal({ path: join(folder, 'resume.sqlite') })
      : postgresJournal({ pool, schema: 'resume' })
  const { tenants, fakeApi, options } = setUp(open())
  const otherJournal = open()

  await leaveUsage({ journal: otherJournal }, ['a', 'b', 'c'], 2)
  await Promise.all([tenants.resume(), createTenants({ ...options, journal: otherJournal }).resume()])
  await otherJournal.close()
  expect(listBilled(fakeApi)).toEqual(['a', 'a', 'b', 'b', 'c', 'c'])
  expect(await options.journal.countOpen()).toEqual([])
})

test(
  'delivers what another process commits with enqueueIn, and nothing that it rolls back',
  { tags: 'full' },
  async () => {
    const { tenants: worker, fakeApi } = setUp(postgresJournal({ pool, schema: 'outbox', pollMs: 20 }))
    const { tenants: web } = setUp(postgresJournal({ pool, schema: 'outbox' }))

    await worker.resume()
    worker.start()
    await sleep(200)
    const transaction = await pool.connect()
    for (const scope of ['ROLLBACK', 'COMMIT']) {
      await transaction.query('BEGIN')
      await enqueueIn(web.client(scope), transaction, 'usage', usage(scope), { operationId: 'job-1' })
      await transaction.query(scope)
    }
    transaction.release()
    await expect.poll(() => listBilled(fakeApi), WAIT).toEqual(['COMMIT'])
  },
)

test(
  '500 started clients share one poller on PostgreSQL, which wakes only the scope with an entry',
  { tags: 'full' },
  async () => {
    const { fakeApi, options } = setUp(postgresJournal({ pool, schema: 'started', pollMs: 100 }))

    await options.journal.countOpen()
    const clients = Array.from({ length: 500 }, (_, number) =>
      createBillingClient({ ...options, scope: `org_${number}` }),
    )
    queries = []
    const beganAtMs = performance.now()
    for (const billing of clients) billing.start()
    await sleep(500)
    await leaveUsage({ journal: options.journal }, ['org_7', 'not_started'])
    await expect.poll(() => listBilled(fakeApi), WAIT).toEqual(['org_7'])

    await Promise.all(clients.map((billing) => billing.close()))
    expect(queries.length).toBeLessThan(30 + (performance.now() - beganAtMs) / 100)

    await sleep(200)
    queries = []
    await sleep(300)
    expect(queries).toEqual([])
  },
)

test('frees the memory of idle tenants, but keeps their listeners and meters', { tags: 'full' }, async () => {
  const { stdout } = await runProgram('memory.ts')
  expect(JSON.parse(stdout)).toEqual({ alive: 0, repeat: 'journal', hasEvents: true, afterClose: 'ClientClosedError' })
})
