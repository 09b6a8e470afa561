/**
 * Keeps fields that the public `ListFilter` does not declare away from a user's `list`. It may compare every field with
 * the entry, and would then list nothing.
 */
import type { JournalStore, ListFilter, NewestFilter } from './store.ts'

/** Registered, because the journal may come from the CommonJS build while the command line uses the other. */
const SKIPS_RESTING = Symbol.for('billonce.skipsResting')

/**
 * Marks a `list` of ours that implements `skipResting`. The mark is on the function, because a user's
 * `{ ...journal, list }` would inherit one on the journal. The function must not use `this`.
 */
export function markSkipsResting(list: JournalStore['list']): JournalStore['list'] {
  return Object.assign(list, { [SKIPS_RESTING]: true })
}

export function canSkipResting(store: { readonly list: object }): boolean {
  return SKIPS_RESTING in store.list
}

/** Drops the hints that this journal's `list` does not know. Without them, it only returns more entries. */
export function toListFilter(store: JournalStore, filter: NewestFilter): ListFilter {
  const { flagged: _flagged, contradicted: _contradicted, skipResting, ...declared } = filter
  return skipResting && canSkipResting(store) ? { ...declared, skipResting } : declared
}
