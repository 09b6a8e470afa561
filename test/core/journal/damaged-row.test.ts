/** A row that was edited by hand is never sent, makes calls fail with a typed error, and causes no busy loop. */
import { recordEvidence } from 'billonce/admin'
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { expect, onTestFinished, test } from 'vitest'
import { retryRejected } from '../../../src/admin/retry.ts'
import { sqliteJournal } from '../../../src/journals/sqlite/journal.ts'
import type { JournalStore } from '../../../src/core/journal/store.ts'
import { removeTree } from '../../support/files.ts'
import { casesOfRun } from '../../support/length.ts'
import { coffee, setUp } from '../../support/world.ts'

const order = { operationId: 'order-1' }

/** Stores one charge with an unknown result, then applies an SQL edit to its row. */
async function damaged(edit: string) {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-'))
  const path = join(folder, 'journal.sqlite')
  const inner = sqliteJournal({ path })
  onTestFinished(async () => {
    await inner.close()
    removeTree(folder)
  })
  let calls = 0
  const journal = new Proxy(inner, {
    get(store, name: keyof JournalStore) {
      calls += 1
      return store[name]
    },
  })
  const world = setUp({
    journal,
    client: { fetch: () => Promise.reject(new TypeError('reset')), retry: { maxAttempts: 1 } },
  })
  const { key } = await world.billing.charge(coffee, order)
  await world.billing.close()
  const db = new DatabaseSync(path)
  db.exec(`UPDATE entries SET ${edit}`)
  db.close()
  const billing = world.anotherClient({ fetch: world.fakeApi.fetch })
  return { ...world, billing, key, countCalls: () => calls }
}

test.each(
  casesOfRun([
    'version = version + 1',
    "state = 'pending'",
    "operation_id = 'order-2'",
    "entry = json_set(entry, '$[24]', json('[null]'))",
    'entry = substr(entry, 1, 200)',
  ]),
)('reports a damaged row and sends nothing after UPDATE entries SET %s', async (edit) => {
  const { billing, fakeApi, key, countCalls } = await damaged(edit)
  const left = new Promise((resolve) => {
    billing.subscribe((event) => event.type === 'left-alone' && resolve(event))
  })
  const before = countCalls()
  const stop = billing.start()
  expect(await left).toMatchObject({ why: 'unreadable', count: 1 })
  await new Promise((resolve) => setTimeout(resolve, 250))
  stop()
  expect(countCalls() - before).toBeLessThan(50)
  expect(await billing.resume()).toMatchObject({ total: 0, unreadable: 1 })

  const calls = {
    charge: () => billing.charge(coffee, order),
    cancel: () => billing.cancel({ key }),
    find: () => billing.find({ key }),
    recordEvidence: () =>
      recordEvidence(billing, { key }, { source: 'webhook', found: 'applied', receipt: { id: 'ch_1' } }),
    retryRejected: () => retryRejected(billing, { key }),
  }
  for (const [name, call] of Object.entries(calls)) {
    const refused = { code: 'ERR_JOURNAL_UNAVAILABLE', fault: 'damaged', sentByThisCall: false }
    await expect(call(), name).rejects.toMatchObject({ ...refused, message: expect.stringContaining(key) as string })
  }
  expect(fakeApi.ledger.requests).toHaveLength(0)
})
