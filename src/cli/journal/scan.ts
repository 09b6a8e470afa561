/** Reads entries page by page, so that a large journal needs little memory. */
import type { EntryState } from 'billonce/admin'
import { cleanName } from 'billonce/extend'
import type { JournalEntry, JournalStore, ListFilter } from 'billonce/extend'
import { isCallbackRecord } from '../../backend/stripe/order/state.ts'
import { pluralize } from '../output/format.ts'
import type { Output } from '../output/output.ts'
import { getShownState } from '../output/row.ts'
import type { ShownState } from '../output/row.ts'
import type { GroupFilter } from './groups.ts'

export const PAGE_SIZE = 256

export interface ScanStats {
  /** The number of rows that this version cannot read. */
  unreadable: number
}

/**
 * Yields the matching entries, oldest first. If none has exactly the given `operationId`, it tries IDs that look the
 * same: in another Unicode form, or with a leading or trailing space.
 */
export async function* scanEntries(
  store: JournalStore,
  filter: ListFilter,
  stats: ScanStats = { unreadable: 0 },
): AsyncGenerator<JournalEntry> {
  const { operationId } = filter
  let isFound = false
  for await (const entry of scanPages(store, filter, stats)) {
    isFound = true
    yield entry
  }
  if (isFound || operationId === undefined) return
  for (const name of listSpellings(operationId).slice(1))
    yield* scanPages(store, { ...filter, operationId: name }, stats)
}

export async function* scanPages(
  store: JournalStore,
  filter: ListFilter,
  stats?: ScanStats,
): AsyncGenerator<JournalEntry> {
  let after: string | undefined
  do {
    const page = await store.list(filter, PAGE_SIZE, after)
    if (stats) stats.unreadable += page.unreadable
    yield* page.entries.filter((entry) => !isCallbackRecord(entry))
    after = page.next
  } while (after !== undefined)
}

/**
 * Returns the ID, followed by variants that look the same: in other Unicode forms, or with a leading or trailing space.
 * The variants omit bidi isolate characters, which an ID copied from a table may contain.
 */
export function listSpellings(name: string): readonly string[] {
  const bare = name.replaceAll(/[\u2068\u2069]/g, '').trim()
  const forms = [bare, cleanName(bare)].flatMap((form) => [form, form.normalize(), form.normalize('NFD')])
  return [...new Set([name, ...forms.flatMap((form) => [form, `${form} `, ` ${form}`])])]
}

export interface EntryFilter extends GroupFilter {
  readonly kind?: string | undefined
  readonly states?: readonly ShownState[] | undefined
  readonly operation?: string | undefined
  readonly olderThanMs?: number | undefined
}

/** Yields the entries that match the filter flags. */
export async function* filterEntries(
  store: JournalStore,
  { endpoint, scope, kind, states, operation, olderThanMs }: EntryFilter,
  nowMs: number,
  stats: ScanStats,
): AsyncGenerator<JournalEntry> {
  // `contradicted` is not a stored state, and an entry in any state can be contradicted. So if it is requested, read
  // all states and filter below.
  const storedStates = states?.includes('contradicted')
    ? undefined
    : states?.filter((state): state is EntryState => state !== 'contradicted')
  const filter = { endpoint, scope, kind, operationId: operation, states: storedStates }
  for await (const entry of scanEntries(store, filter, stats)) {
    if (states && !states.includes(getShownState(entry))) continue
    if (olderThanMs !== undefined && entry.namedAtMs > nowMs - olderThanMs) continue
    yield entry
  }
}

export function warnAboutUnreadableRows(stats: ScanStats, out: Output): void {
  if (stats.unreadable === 0) return
  out.warn(
    `${pluralize(stats.unreadable, 'row')} cannot be read by this version of billonce. A newer version may have written the data, which is left unchanged. Update billonce.`,
  )
}
