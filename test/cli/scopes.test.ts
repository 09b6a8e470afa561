/** Commands on a journal with several scopes, which must never charge one account for another's entries. */
import { writeFileSync } from 'node:fs'
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi, status } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { fastTmpdir } from '../support/fast-tmpdir.ts'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { billonce, jsonLines, makeJournal, temporaryFolder } from './cli.ts'

inlineSqliteThread()

async function serveWithJournal(fakeApi: ReturnType<typeof createFakeApi>) {
  const folder = temporaryFolder(fastTmpdir())
  const server = await startServer(fakeApi)
  onTestFinished(async () => {
    await server.close()
    folder.remove()
  })
  const path = folder.file('journal.sqlite')
  const journal = sqliteJournal({ path })
  return { server, path, journal }
}

test('credentials without a scope need --scope, even if only one of two scopes has open entries', async () => {
  const fakeApi = createFakeApi({ accounts: { sk_ada: 'ada', sk_bob: 'bob' } })
  const { server, path, journal } = await serveWithJournal(fakeApi)
  for (const scope of ['ada', 'bob']) {
    // The credentials are Ada's, so Bob's charge stays pending.
    const credentials = () => ({ scope: 'ada', headers: { authorization: 'Bearer sk_ada' } })
    const billing = createBillingClient({ baseUrl: server.url, scope, journal, credentials })
    await billing.charge({ amount: 450, currency: 'eur' }, { operationId: 'order-1' })
    await billing.close()
  }
  await journal.close()
  const resume = ['resume', '--journal', path, '--header-env', 'AUTH']

  const refused = await billonce(resume, { env: { AUTH: 'authorization: Bearer sk_ada' } })
  expect(fakeApi.ledger.effects).toMatchObject([{ account: 'ada' }])
  expect(refused.code).toBe(2)
  expect(refused.stderr).toContain('--scope bob')

  const named = await billonce([...resume, '--scope', 'bob'], { env: { AUTH: 'authorization: Bearer sk_bob' } })
  expect(named.code).toBe(0)
  expect(fakeApi.ledger.effects).toMatchObject([{ account: 'ada' }, { account: 'bob' }])
})

test('resume waits for a rate limit that the previous scope has used up', { tags: 'full' }, async () => {
  const fakeApi = createFakeApi({ faults: [status(429, { request: 2 })] })
  const { server, path, journal } = await serveWithJournal(fakeApi)
  for (const scope of ['ada', 'bob']) {
    const credentials = () => Promise.reject(new Error('Signed out.'))
    const billing = createBillingClient({ baseUrl: server.url, scope, journal, credentials })
    await billing.recordUsage({ meter: 'pages', quantity: 1 }, { operationId: 'job-1' })
    await billing.close()
  }
  await journal.close()

  expect(await billonce(['resume', '--journal', path])).toMatchObject({ code: 0 })
  expect(fakeApi.ledger.requests).toHaveLength(3)
  expect(fakeApi.ledger.effects).toHaveLength(2)
})

describe('a scope or endpoint that the journal lacks', () => {
  const folder = temporaryFolder(fastTmpdir())
  const path = folder.file('journal.sqlite')
  const config = folder.file('config.mjs')
  const run = (line: string, ...more: string[]) => billonce([...line.split(' '), '--journal', path, ...more])
  const warning = { warning: expect.stringMatching(/no entry with scope org_24.*org_42.*org_7/s) }
  const withDefaults = ['resume', 'reconcile', 'prune', 'retry --all expired --by ana --why outage']
  const others = ['list', 'stats', 'alerts', 'export', 'acknowledge --all expired --by ana --why outage']
  beforeAll(async () => {
    await makeJournal(path)
    writeFileSync(config, "export default { scope: 'org_24/test', lookUp: () => ({ found: 'unclear' }) }")
  })
  afterAll(() => folder.remove())

  test.each([...withDefaults, ...others])('%s warns once, and names the scopes that exist', async (command) => {
    const { code, stderr } = await run(`${command} --json --scope org_24/live`, '--config', config)
    expect(code).toBe(0)
    expect(jsonLines(stderr)).toEqual([warning])
    expect(await run(`${command} --json --scope org_7/live`, '--config', config)).toMatchObject({ stderr: '' })
  })

  test.each([...withDefaults, 'list'])("%s checks the config module's scope only if it uses it", async (command) => {
    const { stderr } = await run(`${command} --json`, '--config', config)
    expect(jsonLines(stderr)).toEqual(command === 'list' ? [] : [warning])
  })

  test('an endpoint is checked too', async () => {
    expect((await run('alerts --endpoint paymnets')).stderr).toContain('no entry with endpoint paymnets.')
  })

  test('a command for one entry points to the scope in its error', async () => {
    const { code, stderr } = await run('show order-991 --json --scope org_24/live')
    expect(code).toBe(4)
    expect(JSON.parse(stderr).error.message).toEqual(expect.stringContaining('check the scope'))
  })
})
