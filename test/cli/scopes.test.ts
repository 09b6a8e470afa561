/** Commands on a journal with several scopes, which must never charge one account for another's entries. */
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { expect, onTestFinished, test } from 'vitest'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { billonce, makeJournal, SCOPE, temporaryFolder } from './cli.ts'

inlineSqliteThread()

test('credentials without a scope need --scope, even if only one of two scopes has open entries', async () => {
  const folder = temporaryFolder()
  const receiver = createFakeApi({ accounts: { sk_ada: 'ada', sk_bob: 'bob' } })
  const server = await startServer(receiver)
  onTestFinished(async () => {
    await server.close()
    folder.remove()
  })
  const path = folder.file('journal.sqlite')
  const journal = sqliteJournal({ path })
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
  expect(receiver.ledger.effects).toMatchObject([{ account: 'ada' }])
  expect(refused.code).toBe(2)
  expect(refused.stderr).toContain('--scope bob')

  const named = await billonce([...resume, '--scope', 'bob'], { env: { AUTH: 'authorization: Bearer sk_bob' } })
  expect(named.code).toBe(0)
  expect(receiver.ledger.effects).toMatchObject([{ account: 'ada' }, { account: 'bob' }])
})

test('retry names a scope that the journal lacks, and those that it has', async () => {
  const folder = temporaryFolder()
  onTestFinished(() => folder.remove())
  const path = folder.file('journal.sqlite')
  await makeJournal(path)
  const retry = ['retry', '--all', 'expired', '--by', 'ana', '--why', 'outage', '--journal', path, '--scope']
  for (const format of [[], ['--json']]) {
    const { code, stderr } = await billonce([...retry, 'org_24/live', ...format])
    expect([code, stderr]).toEqual([0, expect.stringMatching(/no entry with scope org_24.*org_42.*org_7/s)])
  }
  expect(await billonce([...retry, SCOPE])).toEqual({ code: 0, stdout: 'Nothing to retry.\n', stderr: '' })
})
