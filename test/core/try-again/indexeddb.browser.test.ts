import { indexedDbJournal } from 'billonce/stores/indexeddb'
import { expect, test } from 'vitest'
import { newName } from '../../journals/indexeddb/support.ts'
import { expectNextCardPaysOnce } from './next-card.ts'
import { createDialect } from './server.ts'

test('with checksKeyFirst, the next card pays once on IndexedDB', async () => {
  const name = newName()

  await expectNextCardPaysOnce(() => indexedDbJournal({ name }), createDialect({ checksKeyFirst: true }))
})

test('without it, tryAgain throws, because the browser may have sent the first card twice', async () => {
  const name = newName()

  const paying = expectNextCardPaysOnce(() => indexedDbJournal({ name }))

  await expect(paying).rejects.toMatchObject({ reason: 'unrecorded-refusal' })
})
