/** `resume` on a journal with several scopes must never charge one account for another's entries. */
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { expect, onTestFinished, test } from 'vitest'
import { billonce, temporaryFolder } from './cli.ts'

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
