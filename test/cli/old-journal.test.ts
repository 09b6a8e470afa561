/** A repair must not wait for a scan of all the usage that was billed before it. */
import { writeFileSync } from 'node:fs'
import { createBillingClient, memoryJournal } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { createFakeApi, status } from 'billonce/testing'
import { expect, onTestFinished, test, vi } from 'vitest'
import { BASE_URL, billonce, SCOPE, temporaryFolder } from './cli.ts'

const BILLED = 20

/** Returns a config module for a journal with billed events, a rejected one and a waiting one. */
async function setUpOldJournal() {
  const rejection = status(400, { request: BILLED + 1, body: { error: { code: 'no_meter' } } })
  const { fetch, ledger } = createFakeApi({ faults: [rejection] })
  const store = memoryJournal()
  const options = { baseUrl: BASE_URL, scope: SCOPE, operationIds: 'local', journal: store, fetch } as const
  const usage = { meter: 'pages', quantity: 1 }

  await using billing = createBillingClient(options)
  await using signedOut = createBillingClient({
    ...options,
    credentials: () => Promise.reject(new Error('Signed out.')),
  })
  for (let row = 0; row < BILLED; row += 1) await billing.recordUsage(usage, { operationId: `job-${row}` })
  await billing.recordUsage(usage, { operationId: 'job-rejected' })
  await signedOut.recordUsage(usage, { operationId: 'job-waiting' })

  // Each page has one entry, so a scan of the billed events makes as many calls.
  const list = vi.fn<JournalStore['list']>((filter, _limit, after) => store.list(filter, 1, after))
  vi.stubGlobal('oldJournalOptions', { ...options, journal: { ...store, list, listNewest: store.list.bind(store) } })

  const folder = temporaryFolder()
  const config = folder.file('config.mjs')
  writeFileSync(config, "export default { ...oldJournalOptions, lookUp: () => ({ found: 'unclear' }) }")
  onTestFinished(() => {
    vi.unstubAllGlobals()
    folder.remove()
  })
  return { config, ledger, list, options }
}

test.each([
  ['resume', 1],
  ['reconcile', 0],
  ['retry usage:job-rejected --by Ada --why repaired', 1],
  ['retry --all rejected --include-seen --by Ada --why repaired', 1],
])(
  '%s skips the billed events if the config module names the scope and URL',
  { tags: 'full' },
  async (command, sent) => {
    const { config, ledger, list } = await setUpOldJournal()

    const { code } = await billonce([...command.split(' '), '--config', config])

    expect(code).toBe(0)
    expect(ledger.effects).toHaveLength(BILLED + sent)
    expect(list.mock.calls.length).toBeLessThan(BILLED)
  },
)

test('retry does not assume that a --header is for the endpoint of the config module', async () => {
  const { config, ledger, options } = await setUpOldJournal()
  await using staging = createBillingClient({ ...options, endpoint: 'staging' })
  await staging.recordUsage({ meter: 'pages', quantity: 1 }, { operationId: 'job-staging' })
  const command = 'retry usage:job-rejected --by Ada --why repaired --header authorization:staging'

  const { code } = await billonce([...command.split(' '), '--config', config])

  expect(code).toBe(2)
  expect(ledger.effects).toHaveLength(BILLED + 1)
})
