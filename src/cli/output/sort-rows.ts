/** Sorts the rows of `list` with little memory. Entries arrive oldest first, so any other order must read them all. */
import { deflateRawSync, inflateRawSync } from 'node:zlib'
import type { JournalEntry } from 'billonce/extend'
import { getShownState, isSettled, SHOWN_STATES, toEntryRow } from './row.ts'
import type { EntryRow } from './row.ts'

export type SortOrder = 'problems' | 'newest' | 'oldest'

interface Position {
  readonly rank: number
  readonly namedAtMs: number
  /** The entry's position in the scan. */
  readonly index: number
}

const ROWS_PER_CHUNK = 64

/**
 * Yields the first `limit` rows in the given order, or all rows if `limit` is 0. `seen.count` is set to the number of
 * entries read. For `oldest`, reading stops one entry after the limit.
 */
export async function* sortRows(
  entries: AsyncIterable<JournalEntry> | Iterable<JournalEntry>,
  order: SortOrder,
  limit: number,
  seen: { count: number },
): AsyncGenerator<EntryRow> {
  const getPosition = (entry: JournalEntry): Position => {
    const state = getShownState(entry)
    const rank = order === 'newest' || isSettled(state) ? SHOWN_STATES.length : SHOWN_STATES.indexOf(state)
    return { rank, namedAtMs: entry.namedAtMs, index: seen.count++ }
  }
  if (order === 'oldest') {
    for await (const entry of entries) {
      seen.count += 1
      if (limit > 0 && seen.count > limit) return
      yield toEntryRow(entry)
    }
  } else if (limit > 0) {
    let best: (readonly [Position, JournalEntry])[] = []
    const first = (): typeof best => best.toSorted(([a], [b]) => comparePositions(a, b)).slice(0, limit)
    for await (const entry of entries) if (best.push([getPosition(entry), entry]) > 2 * limit) best = first()
    for (const [, entry] of first()) yield toEntryRow(entry)
  } else yield* sortAllRows(entries, getPosition)
}

/**
 * Stores the rows in compressed chunks and sorts only their positions. Adjacent rows mostly stay adjacent, so few
 * chunks are decompressed twice.
 */
async function* sortAllRows(
  entries: AsyncIterable<JournalEntry> | Iterable<JournalEntry>,
  getPosition: (entry: JournalEntry) => Position,
): AsyncGenerator<EntryRow> {
  const positions: Position[] = []
  const chunks: Uint8Array[] = []
  const rest: EntryRow[] = []
  for await (const entry of entries) {
    positions.push(getPosition(entry))
    // Copy the result, because zlib returns a view that would keep a larger buffer alive.
    if (rest.push(toEntryRow(entry)) === ROWS_PER_CHUNK)
      chunks.push(new Uint8Array(deflateRawSync(JSON.stringify(rest.splice(0)), { level: 1 })))
  }
  let currentChunk: Uint8Array | undefined
  let rows = rest
  for (const { index } of positions.toSorted(comparePositions)) {
    const chunk = chunks[Math.floor(index / ROWS_PER_CHUNK)]
    if (chunk !== currentChunk) rows = chunk ? (JSON.parse(inflateRawSync(chunk).toString()) as EntryRow[]) : rest
    currentChunk = chunk
    yield rows[index % ROWS_PER_CHUNK] as EntryRow
  }
}

function comparePositions(a: Position, b: Position): number {
  return a.rank - b.rank || b.namedAtMs - a.namedAtMs || b.index - a.index
}
