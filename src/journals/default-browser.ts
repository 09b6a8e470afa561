/** The default journal in a browser. `#default-store` resolves to this file under the condition `browser`. */
import { createJournalCore } from './indexeddb/journal-core.ts'
import { indexedDbJournal } from './indexeddb/journal.ts'
import type { PageStore } from '../core/journal/page.ts'
import type { JournalStore } from '../core/journal/store.ts'

export function defaultJournal(): JournalStore {
  return indexedDbJournal()
}

/** The default journal of a checkout page. It is the same database, without the code for listing and pruning. */
export function defaultPageStore(): PageStore | undefined {
  return createJournalCore({}).core
}
