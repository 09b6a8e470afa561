/** A journal that can be backed up, restored and lost. */
import { memoryJournal } from 'billonce'
import type { JournalEntry, JournalStore } from 'billonce/extend'

export interface Backup {
  readonly entries: readonly JournalEntry[]
  /** A restored journal keeps its age, so nothing in it shows that entries are missing. */
  readonly createdAtMs: number
}

/** An empty journal that was created `ageMs` ago. */
export function createJournal(ageMs = 0): JournalStore {
  const createdAtMs = Date.now() - ageMs - 1
  return { ...memoryJournal(), knowsSinceMs: async () => await Promise.resolve(createdAtMs) }
}

export async function backUp(journal: JournalStore): Promise<Backup> {
  const { entries } = await journal.list({}, Number.MAX_SAFE_INTEGER)
  return { entries, createdAtMs: await journal.knowsSinceMs('stripe-payment') }
}

export async function restore({ entries, createdAtMs }: Backup): Promise<JournalStore> {
  const journal = createJournal(Date.now() - createdAtMs - 1)
  for (const entry of entries) {
    const siblings = (await journal.history(entry)).filter(({ subject }) => subject === entry.subject)
    const { inserted } = await journal.insert(entry, siblings)
    if (!inserted) throw new Error(`The backup of ${entry.key} could not be restored.`)
  }
  return journal
}
