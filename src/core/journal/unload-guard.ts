/** Lets a call ask its journal to keep the write even if the page unloads first. Only the IndexedDB journal can. */
import type { JournalEntry } from '../model/entry/entry.ts'

/**
 * @param buildEntry runs only if the page may be unloading
 * @returns a function to call once the journal has the entry, or the call has failed
 */
export type UnloadGuard = (buildEntry: () => JournalEntry | undefined) => () => void

/**
 * The guards, by the journal's `insert` function. So a user's `{ ...journal, insert }` has none, because a guard would
 * bypass that function, which may encrypt the entries.
 */
export const unloadGuards: WeakMap<object, UnloadGuard> = /* @__PURE__ */ new WeakMap()
