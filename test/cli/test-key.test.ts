/** The command line sends no write of a live scope with a test key, and the steps in its warning work. */
import { writeFileSync } from 'node:fs'
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi } from 'billonce/testing'
import { expect, onTestFinished, test, vi } from 'vitest'
import { startServer } from '../../src/testing/server.ts'
import { coffee } from '../support/world.ts'
import { billonce, jsonLines, temporaryFolder } from './cli.ts'

test('resume holds a write for a credentials file with a test key, and cancel ends it', async () => {
  const [folder, fakeApi, scope] = [temporaryFolder(), createFakeApi(), 'org_7/live']
  const server = await startServer(fakeApi)
  const warn = vi.spyOn(console, 'warn').mockImplementation(() => {})
  onTestFinished(async () => {
    warn.mockRestore()
    await server.close()
    folder.remove()
  })
  const [path, keyFile] = [folder.file('journal.sqlite'), folder.file('key.json')]
  const journal = sqliteJournal({ path })
  // Without credentials, the charge is stored and not sent.
  const credentials = () => Promise.reject(new Error('Down.'))
  const billing = createBillingClient({ baseUrl: server.url, scope, journal, credentials })
  await billing.charge(coffee, { operationId: 'trial' })
  await billing.close().then(() => journal.close())
  const resume = (key: string) => {
    writeFileSync(keyFile, JSON.stringify({ scope, headers: { authorization: `Bearer ${key}` } }), { mode: 0o600 })
    return billonce(['resume', '-j', path, '--credentials-file', keyFile])
  }

  const { code, stdout, stderr } = await resume('sk_test_secret')
  const printed = [stdout, stderr, ...warn.mock.calls].join()

  expect(code).not.toBe(0)
  expect(printed).toContain(`billonce list --state pending --scope ${scope}`)
  expect(printed).not.toContain('sk_test_secret')

  const listed = await billonce(['list', '--state', 'pending', '--scope', scope, '--json', '-j', path])
  expect(jsonLines(listed.stdout)).toEqual([expect.objectContaining({ operationId: 'trial' })])
  await billonce(['cancel', 'charge:trial', '-j', path])
  await resume('sk_live_1')

  expect(fakeApi.ledger.requests).toEqual([])
})
