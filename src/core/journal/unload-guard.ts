/** Lets a call ask its journal to keep the write even if the page unloads first. Only the IndexedDB journal can. */
import type { JournalEntry } from '../model/entry/entry.ts'

/** @param buildEntry runs only if the page may be unloading */
export type UnloadGuard = (buildEntry: () => JournalEntry | undefined) => GuardedCall

export interface GuardedCall {
  /** Whether the entry has been saved where other pages find it. */
  readonly hasCopy: () => boolean
  /** Call it once the journal has the entry, or the call has failed. It removes the copy. */
  readonly end: () => void
}

/**
 * The guards, by the journal's `insert` function. So a user's `{ ...journal, insert }` has none, because a guard would
 * bypass that function, which may encrypt the entries.
 */
export const unloadGuards: WeakMap<object, UnloadGuard> = /* @__PURE__ */ new WeakMap()
