/** A user's journal that compares every field of a filter gets only the fields that `ListFilter` declares. */
import { memoryJournal } from 'billonce'
import { findAlerts, scanEntries } from 'billonce/admin'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { expect, onTestFinished, test, vi } from 'vitest'
import { markSkipsResting } from '../../../src/core/journal/list-filter.ts'
import { DAY_MS } from '../../../src/core/util/time.ts'
import { createSessionBuilder, openShop } from '../../support/backoff-shop.ts'
import { matchEveryField } from '../../support/strict-journal.ts'
import { after, began, named, replied } from '../model/fixtures.ts'
import { contradict } from './session-backoff-cases.ts'

const session = (await createSessionBuilder())('due', 10 * DAY_MS, DAY_MS)
const { contradiction } = contradict(session)

async function openWith(entry: JournalEntry): Promise<JournalStore> {
  const journal = matchEveryField(memoryJournal())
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
  ['a final', after(named(), began, replied(1, 'succeeded'))],
])('finds the contradiction of %s entry', async (_, entry) => {
  const journal = await openWith({ ...entry, contradiction })
  expect(await findAlerts(journal)).toMatchObject([{ reason: 'contradicted' }])
  expect(await scanEntries(journal, { contradicted: true }).next()).toMatchObject({ value: { key: entry.key } })
})

test('our own journal gets `skipResting` in workerd too', async () => {
  vi.stubGlobal('navigator', { userAgent: 'Cloudflare-Workers' })
  onTestFinished(() => void vi.unstubAllGlobals())
  const journal = await openWith(session)
  const list = vi.fn<JournalStore['list']>(async () => ({ entries: [], unreadable: 0 }))
  const { billing } = openShop({ ...journal, list: markSkipsResting(list) })

  await billing.resume()
  await billing.close()
  expect(list.mock.calls.filter(([filter]) => filter.skipResting)).toHaveLength(1)
})
