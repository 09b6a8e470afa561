/** `tryAgain` on the journals that need no server. */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { memoryJournal } from 'billonce'
import { sqlJournal } from 'billonce/stores/sql'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { onTestFinished, test } from 'vitest'
import { removeTree } from '../../support/files.ts'
import { expectNextCardPaysOnce } from './next-card.ts'

test('the next card pays once in memory', async () => {
  const journal = memoryJournal()

  await expectNextCardPaysOnce(() => journal)
})

test('the next card pays once on an SQLite file', { tags: 'full' }, async () => {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-try-again-'))
  onTestFinished(() => removeTree(folder))

  await expectNextCardPaysOnce(() => sqliteJournal({ path: join(folder, 'journal.sqlite') }))
})

test('the next card pays once on sqlJournal', async () => {
  const db = new DatabaseSync(':memory:')

  await expectNextCardPaysOnce(() =>
    sqlJournal({
      all: async (text, values) => db.prepare(text).all(...values),
      run: async (text, values) => Number(db.prepare(text).run(...values).changes),
    }),
  )
})
