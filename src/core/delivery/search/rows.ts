/** A search lists the rows of every revision, meter and tenant with one operation ID. This file says which is an entry's. */
import { FAILED_LOOK_UP } from '../../billing-api/dialect.ts'
import type { SearchRow } from '../../billing-api/dialect.ts'
import { getPageSize } from '../../journal/journal.ts'
import type { Journal } from '../../journal/journal.ts'
import type { JournalEntry, SucceededEntry } from '../../model/entry/entry.ts'
import { toSentRequest } from '../../model/entry/sent-request.ts'
import type { Receipt } from '../../model/response/classification.ts'
import { matchesRequest } from '../../model/response/receipt.ts'
import { findField, findPathsTo, isJsonObject } from '../../util/json.ts'
import type { JsonValue } from '../../util/json.ts'

type Finding = SearchRow['finding']

const UNCLEAR = { found: 'unclear', hasFailed: false } as const

/** What the rows say about the entry. */
export async function readOwnRow(journal: Journal, entry: JournalEntry, rows: readonly SearchRow[]): Promise<Finding> {
  if (isWithPerson(entry)) return UNCLEAR

  const receipt = 'receipt' in entry ? entry.receipt : null
  const hasId = receipt && receipt.id !== entry.key
  const own = hasId ? findRowByReceipt(receipt, rows)?.finding : await findOwnResult(journal, entry, rows)

  // The server has returned a receipt. So a search without its row has failed, and must raise the alert for that.
  if (!own || (receipt && own.found === 'nothing')) return FAILED_LOOK_UP
  return own.found === 'unclear' ? { hasFailed: false, ...own } : own
}

/** Whether the rows have this success. If `read` takes it for a failure, it could do the same with a lost payment. */
export function hasControlRow(control: SucceededEntry, rows: readonly SearchRow[]): boolean {
  const { key, operationId, receipt } = control
  const live = rows.filter(({ finding }) => finding.found !== 'not-applied')

  // Without an ID of its own, only the body tells it from an older write with the same operation ID.
  if (receipt.id === key || receipt.id === operationId) return live.some((row) => repeatsRequest(row, control))
  return findRowByReceipt(receipt, live) !== undefined
}

/** A person who has acknowledged the alert may have shipped or refunded the order by hand. */
function isWithPerson({ notes, state }: JournalEntry): boolean {
  return state === 'unknown' && notes?.acknowledged?.some(({ reason }) => reason === 'unknown') === true
}

/** A numeric ID may also be another row's order or customer, so only the ID's own field counts. */
function findRowByReceipt({ id, reply }: Receipt, rows: readonly SearchRow[]): SearchRow | undefined {
  const paths = findPathsTo(id, reply)
  const field = paths.includes('.id') ? '.id' : paths[0]
  return rows.find(
    (row) => getPaidId(row) === id || findPathsTo(id, row.json).some((path) => path === field || path === '.id'),
  )
}

function getPaidId({ finding }: SearchRow): string | undefined {
  return finding.found === 'applied' ? finding.receipt.id : undefined
}

/** For an entry that does not know the server's ID. */
async function findOwnResult(journal: Journal, entry: JournalEntry, all: readonly SearchRow[]): Promise<Finding> {
  if (all.length === 0) return { found: 'nothing', conclusive: false }

  const { endpoint, operationId } = entry
  const page = await journal.step('read', (store) => store.list({ endpoint, operationId }, getPageSize(0)))
  const stored = page.entries.find(({ key }) => key === entry.key)
  if (page.next || page.unreadable > 0 || (stored && isWithPerson(stored))) return UNCLEAR

  const others = page.entries.filter(({ key, kind }) => key !== entry.key && kind === entry.kind)
  const findOwner = (row: SearchRow): JournalEntry | undefined =>
    others.find((other) => other.state === 'succeeded' && other.receipt.id === getPaidId(row))
  // Each tenant's account may count its IDs from 1, and a row's ID may be the operation ID. So the bodies have to differ
  // too, which a pruned one cannot show.
  const isAmbiguous = (row: SearchRow): boolean => {
    const owner = findOwner(row)
    if (!owner) return false
    return owner.request.body === null || !repeatsRequest(row, owner) || repeatsRequest(row, entry)
  }
  if (all.some(isAmbiguous)) return UNCLEAR

  const rows = all.filter((row) => !findOwner(row))
  const [live, ...more] = rows.filter((row) => row.finding.found !== 'not-applied')
  if (!live) return { found: 'nothing', conclusive: false, hasFailures: rows.length > 0 }
  if (live.finding.found !== 'applied') return live.finding
  // Two payments need a person, and no retry.
  if (more.length > 0) return { ...UNCLEAR, lacksMoney: true }

  // One ledger may list a spend and its refund under the same ID.
  const { id } = live.finding.receipt
  const mayBeOfKind = (other: JournalEntry): boolean => {
    if (other.kind === entry.kind) return false
    const areIdsKnown = other.state === 'succeeded' && other.receipt.id !== other.key && id !== entry.key
    return areIdsKnown ? other.receipt.id === id : mayOwnRow(other, []) && repeatsRequest(live, other)
  }

  const mayBeOthers = others.some((other) => mayOwnRow(other, all)) || page.entries.some(mayBeOfKind)
  return repeatsRequest(live, entry) && !mayBeOthers ? live.finding : UNCLEAR
}

/** Whether the row agrees with the request's body in each field that both have, such as the customer and the card. */
function repeatsRequest({ json }: SearchRow, entry: JournalEntry): boolean {
  const { operationId } = entry
  const { body } = toSentRequest(entry)

  // A search of all fields finds payment 17 for invoice 17. So compare the ID's field too, also inside `metadata`.
  const hasOtherId = (path: string): boolean =>
    findPathsTo(operationId, findField(json, path.slice(1)) ?? operationId).length === 0
  if (findPathsTo(operationId, body).some(hasOtherId)) return false

  // A server may return a time in another zone or precision.
  const isComparable = ([, value]: [string, JsonValue]): boolean =>
    typeof value !== 'object' && !/^\d{4}-\d\d-\d\dT/.test(String(value))
  const sent = Object.entries<JsonValue>(body ?? {}).filter(isComparable)
  return isJsonObject(json) && matchesRequest(Object.fromEntries(sent), { id: entry.key, reply: json })
}

/** Whether the entry may have caused a success that the search has not told by its ID. A person also rejects a refund. */
function mayOwnRow(other: JournalEntry, rows: readonly SearchRow[]): boolean {
  if (other.state === 'rejected') return other.evidence.some(({ source }) => source === 'decision')
  if (other.state !== 'succeeded') return other.state !== 'pending' && other.state !== 'canceled'
  return !rows.some((row) => getPaidId(row) === other.receipt.id)
}
