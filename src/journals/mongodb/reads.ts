/**
 * The queries of `mongoJournal`. Listings go by the age of each entry, and not of its operation, because look-ups read
 * only the newest entries, and would miss an old order's new payment session. They name their index, so that their cost
 * does not depend on the planner.
 */
import { mustBe } from '../../core/errors.ts'
import { decodeRows, readFittingRows } from '../rows.ts'
import type { Cursor, ListFilter, Page, Prunable, SqlFilter, SuccessFilter } from '../../core/journal/store.ts'
import { isOpenState } from '../../core/model/entry/entry.ts'
import type { JournalEntry } from '../../core/model/entry/entry.ts'
import type { Collection } from './collection.ts'
import { decodeRow, getOpenList, nest, toListId, toPosition } from './documents.ts'
import type { ListName, Row } from './documents.ts'

/** Rows that one range of an index finds. */
interface Selection {
  /** Conditions on the row, and on its whole document. */
  readonly row: object
  readonly document?: object
  /** Leaves out the rows that meet all these conditions. */
  readonly except?: object | undefined
  /** By default, the index of the lists. */
  readonly index?: '_id_' | 'keys' | 'settled' | 'earlier_settled'
  /** Only positions below this can match. */
  readonly before?: string
}

/** Where a row is in its document, and the name of the index for that. It can only move from the first to the second. */
const SLOTS = ['newest', 'earlier'] as const
type Slot = (typeof SLOTS)[number]

/** Matches the IDs that begin with these elements; see `toDocumentId` and `toKeyId`. */
export function matchElements(...elements: readonly string[]): object {
  return matchPrefix(`${JSON.stringify(elements).slice(0, -1)},`)
}

function matchPrefix(prefix: string): object {
  return { $gte: prefix, $lt: `${prefix}\u{10ffff}` }
}

export function selectMatching(filter: SqlFilter): Selection[] {
  const { scope, operationId, states, keyPrefix, skipInBackoff } = filter
  const row = toConditions(filter)
  const except = skipInBackoff && {
    lists: toListId('resting'),
    'rest.fromMs': { $lte: skipInBackoff.fromMs },
    'rest.untilMs': { $gt: skipInBackoff.untilMs },
  }
  const inLists = (...names: ListName[]): Selection => ({
    row: { ...row, lists: { $in: names.map((name) => toListId(name, scope)) } },
    except,
  })

  if (filter.unhandled) return [inLists('unhandled')]
  if (operationId !== undefined) return [{ row, document: { _id: matchElements(operationId) }, index: '_id_' }]
  if (keyPrefix) {
    const keys = { $elemMatch: matchPrefix(JSON.stringify([keyPrefix]).slice(0, -2)) }
    return [{ row: { ...row, key: matchPrefix(keyPrefix) }, document: { keys }, index: 'keys' }]
  }

  if (filter.contradicted) return [inLists('flagged')]
  if (filter.flagged) {
    // Every payment after a decline is in the second list, so read it only if a success can match.
    if (states && !states.includes('succeeded')) return [inLists('flagged')]
    const hasOtherPayment = { 'earlier.state': { $in: ['succeeded', 'accepted'] } }
    return [inLists('flagged'), { ...inLists('later-payment'), document: hasOtherPayment }]
  }

  return [states?.length && states.every(isOpenState) ? inLists(...states.map(getOpenList)) : inLists('all')]
}

/** An entry is created before it is settled, so each cutoff also ends a range of positions. */
export function selectPrunable({ endpoint, scope }: ListFilter, { bodiesAtMs, entriesAtMs }: Prunable): Selection[] {
  const select = (names: ListName[], atMs: number, kind?: string): Selection => ({
    row: {
      ...toConditions({ endpoint, kind }),
      lists: { $in: names.map((name) => toListId(name, scope)) },
      prunableFromMs: { $lte: atMs },
    },
    before: toPosition(atMs + 1),
  })
  const byKind = Object.entries(entriesAtMs).map(([kind, atMs]) =>
    select(atMs > bodiesAtMs ? [`lean:${kind}`, 'with-body'] : [`lean:${kind}`], atMs, kind),
  )
  return [select(['with-body'], bodiesAtMs), ...byKind]
}

/** With `$eq`, a caller's value cannot be taken for an operator. */
function toConditions({ endpoint, scope, kind, states }: ListFilter): object {
  const given = Object.entries({ endpoint, scope, kind }).filter(([, value]) => value !== undefined)
  return {
    ...Object.fromEntries(given.map(([name, value]) => [name, { $eq: value }])),
    ...(states && { state: { $in: states } }),
  }
}

/**
 * Merges the selections into one page.
 *
 * @param direction 1 for oldest first, and -1 for newest first
 */
export async function readPage(
  collection: Collection,
  selections: readonly Selection[],
  maxRows: number,
  after: Cursor | undefined,
  direction: 1 | -1 = 1,
): Promise<Page> {
  mustBe(after === undefined || /^\d{16} /.test(after), 'after', 'a cursor from this journal')
  const { rows, limit } = await readFittingRows(maxRows, (count, maxLength) =>
    mergeRows(collection, selections, { limit: count, maxLength, after, direction }),
  )

  const page = decodeRows(rows.slice(0, limit), decodeRow)
  return rows.length > limit ? { ...page, next: rows[limit - 1]?.position } : page
}

async function mergeRows(
  collection: Collection,
  selections: readonly Selection[],
  {
    limit,
    maxLength,
    after,
    direction,
  }: { limit: number; maxLength: number; after: Cursor | undefined; direction: 1 | -1 },
): Promise<Row[]> {
  const [beyond, upTo] = direction === 1 ? ['$gt', '$lte'] : ['$lt', '$gte']

  let rows: Row[] = []
  for (const slot of SLOTS) {
    for (const selection of selections) {
      // No index sorts the earlier rows, so read none that lie behind a page that is full already.
      const last = rows[limit]?.position
      const range = { ...(after && { [beyond]: after }), ...(last && { [upTo]: last }) }
      const found = await readRows<Row>(collection, selection, slot, range, [
        { $sort: { [`${slot}.position`]: direction } },
        { $limit: limit + 1 },
        ...buildSizedRowStages(slot, maxLength),
      ])

      // A row that has just moved is found twice.
      const merged = new Map([...rows, ...found].map((row) => [row.position, row]))
      rows = [...merged.values()].sort((a, b) => (a.position < b.position ? -direction : direction))
    }
  }

  return rows
}

/** No index sorts the earlier rows, but a success rarely has a later revision. */
export async function readSuccesses(
  collection: Collection,
  { endpoint, scope, kind, atMs, side }: SuccessFilter,
  maxRows: number,
): Promise<readonly JournalEntry[]> {
  const direction = side === 'later' ? 1 : -1
  const row = {
    ...toConditions({ endpoint, kind, states: ['succeeded'] }),
    lists: toListId('with-body', scope),
    prunableFromMs: side === 'later' ? { $gte: atMs } : { $lte: atMs },
  }

  const { rows } = await readFittingRows(maxRows, async (limit, maxLength) => {
    const found = new Map<string, Row>()
    for (const slot of SLOTS) {
      const index = slot === 'newest' ? 'settled' : 'earlier_settled'
      const stages = [
        { $sort: { [`${slot}.prunableFromMs`]: direction } },
        { $limit: limit },
        ...buildSizedRowStages(slot, maxLength),
      ]
      for (const one of await readRows<Row>(collection, { row, index }, slot, {}, stages)) found.set(one.position, one)
    }
    return [...found.values()]
      .sort((a, b) => (Number(a.prunableFromMs) - Number(b.prunableFromMs)) * direction)
      .slice(0, limit)
  })
  return decodeRows(rows, decodeRow).entries
}

/** Turns documents into the rows that `readFittingRows` needs. */
function buildSizedRowStages(slot: Slot, maxLength: number): object[] {
  // A damaged row must not fail the query, and `$strLenBytes` throws for anything but a string.
  const size = { $cond: [{ $eq: [{ $type: '$entry' }, 'string'] }, { $strLenBytes: '$entry' }, 0] }
  return [
    { $replaceRoot: { newRoot: `$${slot}` } },
    { $addFields: { size, entry: { $cond: [{ $lte: [size, maxLength] }, '$entry', null] } } },
  ]
}

/** Counts the selected rows by the values of these fields. */
export async function countRows<Field extends 'endpoint' | 'scope' | 'state'>(
  collection: Collection,
  selections: readonly Selection[],
  fields: readonly Field[],
): Promise<(Pick<Row, Field> & { readonly count: number })[]> {
  type Group = Pick<Row, Field>
  const counts = new Map<string, Group & { readonly count: number }>()

  for (const slot of SLOTS) {
    const $group = { _id: Object.fromEntries(fields.map((name) => [name, `$${slot}.${name}`])), count: { $sum: 1 } }
    for (const selection of selections) {
      const groups = await readRows<{ _id: Group; count: number }>(collection, selection, slot, {}, [{ $group }])
      for (const { _id: group, count } of groups) {
        const id = JSON.stringify(group)
        counts.set(id, { ...group, count: count + (counts.get(id)?.count ?? 0) })
      }
    }
  }

  return [...counts.values()]
}

/** Runs `stages` on one document for each selected row of the slot, within a range of positions. */
function readRows<T>(
  collection: Collection,
  { row, document, except, index, before }: Selection,
  slot: Slot,
  range: object,
  stages: readonly object[],
): Promise<T[]> {
  const conditions = { ...row, position: { $gt: '', ...range, ...(before && { $lt: before }) } }
  const select =
    slot === 'newest'
      ? [{ $match: { ...document, ...nest(slot, conditions) } }]
      : [
          { $match: { ...document, earlier: { $elemMatch: conditions } } },
          { $unwind: '$earlier' },
          { $match: nest(slot, conditions) },
        ]
  const exclude = except ? [{ $match: { $nor: [nest(slot, except)] } }] : []
  return collection.read([...select, ...exclude, ...stages], index ?? slot)
}
