import type { JournalStore } from 'billonce/extend'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { onTestFinished } from 'vitest'
import { temporaryFolder } from '../cli/cli.ts'
import { fastTmpdir } from '../support/fast-tmpdir.ts'

/** Opens a new file, which is removed after the test. */
export function openSqlite(): { readonly journal: JournalStore; readonly path: string } {
  const folder = temporaryFolder(fastTmpdir())
  const path = folder.file('journal.sqlite')
  const journal = sqliteJournal({ path })
  onTestFinished(() => journal.close().finally(() => folder.remove()))
  return { journal, path }
}
