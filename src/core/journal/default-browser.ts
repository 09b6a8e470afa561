/** The default journal in a browser. `#default-store` resolves to this file under the condition `browser`. */
import { indexedDbJournal } from './indexeddb/journal.ts'
import type { JournalStore } from './store.ts'

export function defaultJournal(): JournalStore {
  return indexedDbJournal()
}
