/** The default journal in Node. */
import { sqliteJournal } from './sqlite/journal.ts'
import type { JournalStore } from './store.ts'

/**
 * The SQLite file at `BILLONCE_JOURNAL`, else `.billonce/journal.sqlite` in the working directory. Opens nothing yet.
 */
export function defaultJournal(): JournalStore {
  return sqliteJournal()
}
