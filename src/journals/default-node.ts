/** The default journal in Node. */
import { sqliteJournal } from './sqlite/journal.ts'
import type { PageStore } from '../core/journal/page.ts'
import type { JournalStore } from '../core/journal/store.ts'

/** Uses the SQLite file at `BILLONCE_JOURNAL`, or else, for trying things out, `.billonce/journal.sqlite`. */
export function defaultJournal(): JournalStore {
  return sqliteJournal()
}

/** The default journal of a checkout page under a DOM emulation. */
export function defaultPageStore(): PageStore | undefined {
  return sqliteJournal()
}
