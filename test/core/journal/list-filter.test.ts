/** A user's journal may ignore the hints of a `ListFilter`, or obey them. */
import { memoryJournal } from 'billonce'
import { findAlerts } from 'billonce/admin'
import { scanEntries } from '#internal'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { storeSuite } from 'billonce/testing'
import { expect, test } from 'vitest'
import { DAY_MS } from '../../../src/core/util/time.ts'
import { createSessionBuilder, openShop } from '../../support/backoff-shop.ts'
import { ignoreHints } from '../../support/ignore-hints.ts'
import { after, began, newEntry, responded } from '../model/fixtures.ts'
import { contradict } from '../../journals/session-backoff-cases.ts'

const session = (await createSessionBuilder())('due', 10 * DAY_MS, DAY_MS)
const { contradiction } = contradict(session)

async function openWith(entry: JournalEntry): Promise<JournalStore> {
  const journal = ignoreHints(memoryJournal())
  await journal.insert(entry, [])
  return journal
}

test('resume() looks up a payment session', async () => {
  const { billing, lookUps } = openShop(await openWith(session))
  await billing.resume()
  await billing.close()
  expect(lookUps).toEqual(['due'])
})

test.each([
  ['an open', session],
  ['a final', after(newEntry(), began, responded(1, 'succeeded'))],
])('finds the contradiction of %s entry', async (_, entry) => {
  const journal = await openWith({ ...entry, contradiction })
  expect(await findAlerts(journal)).toMatchObject([{ reason: 'contradicted' }])
  expect(await scanEntries(journal, { contradicted: true }).next()).toMatchObject({ value: { key: entry.key } })
})

test.each([true, false])('finds a due handler if `list` obeys `flagged` (listUnhandled: %s)', async (hasMethod) => {
  const entry = { ...after(newEntry(), began, responded(1, 'succeeded')), notes: { onSettled: {} } }
  const journal = await openWith(entry)
  const own: JournalStore = {
    ...journal,
    list: async (filter, ...page) => (filter.flagged ? { entries: [], unreadable: 0 } : journal.list(filter, ...page)),
    listUnhandled: async () => ({ entries: [entry], unreadable: 0 }),
  }
  if (!hasMethod) delete own.listUnhandled

  expect(await findAlerts(own, { olderThanMs: 0 })).toMatchObject([{ reason: 'callback-due' }])
})

test('the store suite fails a journal that compares a hint with the entry', async () => {
  const journal = memoryJournal()
  const own: JournalStore = {
    ...journal,
    async list({ states, keyPrefix: _hint, ...equal }, limit, after) {
      const page = await journal.list({ states }, limit, after)
      const isMatch = (entry: JournalEntry): boolean =>
        Object.entries(equal).every(([name, value]) => value === undefined || Reflect.get(entry, name) === value)
      return { ...page, entries: page.entries.filter(isMatch) }
    },
  }
  const cases = storeSuite(() => ({ keeps: false, open: () => own, dispose: () => {} }))

  await expect(cases.find(({ name }) => name.startsWith('a hint'))?.run()).rejects.toThrow('which you may ignore')
})
