/** Finds the entry that the `<ref>` argument of a command refers to. */
import { cleanName } from 'billonce/extend'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { isRefundEntry } from '../../backend/stripe/refund/state.ts'
import { CliError, EXIT, usageError } from '../errors.ts'
import { escapeControls } from '../output/format.ts'
import type { GroupFilter } from './groups.ts'
import { listSpellings, scanEntries, scanPages } from './scan.ts'

export interface RefOptions extends GroupFilter {
  readonly subject?: string | undefined
  readonly revision?: number | undefined
}

/** The number of key characters that `list` shows, and the shortest key prefix that is accepted. */
export const SHORT_KEY_LENGTH = 8

/**
 * Finds an entry by key, key prefix, operation ID or `kind:operationId`. An operation ID means its latest revision. If
 * several entries match, this throws an error that lists them.
 */
export async function resolveRef(store: JournalStore, ref: string, options: RefOptions): Promise<JournalEntry> {
  const matches = (entry: JournalEntry): boolean =>
    (options.endpoint === undefined || entry.endpoint === options.endpoint) &&
    (options.scope === undefined || entry.scope === options.scope) &&
    (options.subject === undefined || isLookAlike(entry.subject, options.subject)) &&
    (options.revision === undefined || entry.revision === options.revision)
  const byKey = (await store.getByKey(ref)).filter(matches)
  if (byKey.length > 0) return requireSingleMatch(byKey)
  const filter = { endpoint: options.endpoint, scope: options.scope }
  const found: JournalEntry[] = []
  const colon = ref.indexOf(':')
  if (colon > 0 && colon < ref.length - 1) {
    const name = { ...filter, kind: ref.slice(0, colon), operationId: ref.slice(colon + 1) }
    for await (const entry of scanEntries(store, name)) if (matches(entry)) found.push(entry)
    if (found.length > 0) return requireSingleMatch(keepLatestRevisions(found))
  }
  const keyPrefix = ref.replace(/(?:…|\.\.\.)$/, '')
  if (keyPrefix.length >= SHORT_KEY_LENGTH) {
    // A custom journal may ignore `keyPrefix`, so check it again.
    for await (const entry of scanPages(store, { ...filter, keyPrefix }))
      if (entry.key.startsWith(keyPrefix) && matches(entry)) found.push(entry)
    if (found.length > 0) return requireSingleMatch(found)
  }
  for (const operationId of listSpellings(ref))
    for await (const entry of scanPages(store, { ...filter, operationId })) if (matches(entry)) found.push(entry)
  // Refunds share their order's operation ID. Without a kind, prefer the order.
  const others = found.filter((entry) => !isRefundEntry(entry))
  if (found.length > 0) return requireSingleMatch(keepLatestRevisions(others.length > 0 ? others : found))
  throw new CliError(
    EXIT.notFound,
    'ERR_NOT_FOUND',
    `The journal has no such entry. Use a key, at least its first ${SHORT_KEY_LENGTH} characters, or the operationId, such as order-991 or charge:order-991.`,
  )
}

function isLookAlike(a: string | null, b: string): boolean {
  return a !== null && cleanName(a).normalize() === cleanName(b).normalize()
}

function keepLatestRevisions(entries: readonly JournalEntry[]): readonly JournalEntry[] {
  const latest = new Map<string, JournalEntry>()
  for (const entry of entries) {
    const id = JSON.stringify([entry.endpoint, entry.scope, entry.kind, entry.subject, entry.operationId])
    const other = latest.get(id)
    if (!other || other.revision < entry.revision) latest.set(id, entry)
  }
  return [...latest.values()]
}

function requireSingleMatch(entries: readonly JournalEntry[]): JournalEntry {
  const [entry, ...others] = entries
  if (entry && others.length === 0) return entry
  const lines = entries
    .slice(0, 10)
    .map(
      (match) =>
        `  ${escapeControls(match.key)}  ${escapeControls(`${match.kind}:${match.operationId}`)}` +
        `${match.subject === null ? '' : `  subject ${escapeControls(match.subject)}`}  scope ${escapeControls(match.scope)}  ${escapeControls(match.endpoint)}`,
    )
  throw usageError(
    `This reference matches ${entries.length} entries. Pass the whole key, or add --scope, --endpoint or --subject:\n${lines.join('\n')}`,
    { candidates: entries.map(({ key, revision, scope, endpoint }) => ({ key, revision, scope, endpoint })) },
  )
}
