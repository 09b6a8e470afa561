/** The default journal of each runtime. */
import { existsSync } from 'node:fs'
import { expect, onTestFinished, test, vi } from 'vitest'
import { defaultJournal as nodeJournal } from '../../src/journals/default-node.ts'
import { defaultJournal as missingJournal } from '../../src/journals/default-none.ts'
import { sampleEntry } from '../../src/testing/store-suite.ts'

test('the default journal in Node is durable and creates no file until it is used', async () => {
  const wasThere = existsSync('.billonce')
  const journal = nodeJournal()
  expect(journal.durable).toBe(true)
  await journal.close()
  expect(existsSync('.billonce')).toBe(wasThere)
})

test('the default journal in an unknown runtime rejects every call and lists the alternatives', async () => {
  const journal = missingJournal()
  const entry = sampleEntry()
  const calls = [
    journal.insert(entry, []),
    journal.replace(entry),
    journal.get(entry.endpoint, entry.key),
    journal.getByKey(entry.key),
    journal.history(entry),
    journal.listDeliverable(entry, 1),
    journal.countOpen(),
    journal.list({}, 1),
    journal.remove([entry]),
    journal.knowsSinceMs('charge'),
    journal.isGone('other-owner'),
  ]

  for (const call of calls) {
    await expect(call).rejects.toMatchObject({
      code: 'ERR_JOURNAL_UNAVAILABLE',
      fault: 'unavailable',
      message: expect.stringMatching(/sqliteJournal.*indexedDbJournal.*memoryJournal/) as string,
    })
  }
  await journal.close()
})

test.each([
  ['navigator', { userAgent: 'Cloudflare-Workers' }, ['d1Driver', 'durableObjectDriver']],
  ['navigator', { product: 'ReactNative' }, ['expoDriver']],
  ['EdgeRuntime', 'edge-runtime', ['libsqlDriver']],
])('with %s = %j, the error suggests only %j', async (name, value, drivers) => {
  vi.stubGlobal(name, value)
  onTestFinished(() => void vi.unstubAllGlobals())
  const message = await missingJournal().countOpen().catch(String)
  expect((message as string).match(/\w+Driver|sqliteJournal|indexedDbJournal/g)).toEqual(drivers)
})
