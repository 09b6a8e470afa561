import { mkdtempSync } from 'node:fs'
import { join } from 'node:path'
import type { JournalStore } from 'billonce/extend'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { describe, onTestFinished } from 'vitest'
import { fastTmpdir } from '../../support/fast-tmpdir.ts'
import { removeTree } from '../../support/files.ts'
import { inlineSqliteThread } from '../../support/inline-thread.ts'
import { testHistories } from './histories.ts'

inlineSqliteThread()

async function openJournal(): Promise<JournalStore> {
  const folder = mkdtempSync(join(fastTmpdir(), 'billonce-owed-'))
  const journal = sqliteJournal({ path: join(folder, 'journal.sqlite') })
  onTestFinished(async () => {
    await journal.close()
    removeTree(folder)
  })
  return journal
}

describe('a client', () => {
  testHistories(openJournal)
})
describe('tenants', () => {
  testHistories(openJournal, { hasTenants: true })
})
