/** Explains to the developer why a look-up cannot settle an entry. */
import type { JournalEntry } from '../model/entry/entry.ts'

export const LOOK_UP_UNAUTHORIZED = 'a lookUp got a 401. Check the credentials, and refresh a token before it expires.'

/** For an `accepted` entry that nothing will look up. */
export function explainMissingLookUp({ kind, dialect }: JournalEntry): string {
  return `a ${kind} is accepted, but the dialect ${dialect.name} has no lookUp for it, and no statusPath (an option of apiDialect). onSettled gets its result only after recordEvidence.`
}
