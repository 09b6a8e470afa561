/** Finds an entry's controls in the journal: the nearest success before its doubt, and the nearest after it. Sends nothing. */
import type { Journal } from '../../journal/journal.ts'
import type { SuccessFilter } from '../../journal/store.ts'
import { isCertainlyNotDone } from '../../model/entry/entry.ts'
import type { JournalEntry } from '../../model/entry/entry.ts'
import { toSentRequest } from '../../model/entry/sent-request.ts'
import { findPathsTo } from '../../util/json.ts'
import { DAY_MS, MINUTE_MS } from '../../util/time.ts'

export type Side = SuccessFilter['side']

/** A success that can test the search. It is not the entry, so that a long history needs little memory. */
export interface Control {
  readonly key: string
  readonly dialect: string
  readonly idFields: readonly string[]
  /** Its row was written between these two times. The first is 0 if the row may be another journal's. */
  readonly sentAtMs: number
  readonly settledAtMs: number
}

const PAGE_SIZE = 32
/** Beyond this many pages without a control, only samples are read. */
const MAX_FULL_PAGES = 16
/** How far back a journal without `listSuccesses` is read first. */
const RECENT_MS = 35 * DAY_MS

export class ControlFinder {
  readonly #journal: Journal
  /** For a journal without `listSuccesses`: what has been read, by kind and depth. */
  readonly #listings = new Map<string, readonly Control[]>()

  constructor(journal: Journal) {
    this.#journal = journal
  }

  /** @throws {JournalUnavailableError} the journal could not be read */
  async find(entry: JournalEntry, side: Side, atMs: number): Promise<Control | undefined> {
    // A control has to carry its ID in the same fields. Otherwise the search may find it, but not a write without
    // `metadata`. The entry may have more, because an ID of 3 can also be its quantity.
    const ownFields = listIdFields(entry)
    const fits = (control: Control): boolean =>
      control.dialect === entry.dialect.name &&
      control.idFields.length > 0 === ownFields.length > 0 &&
      control.idFields.every((field) => ownFields.includes(field)) &&
      isOnSide(control, side, atMs)

    for await (const page of this.#listPages(entry.kind, side, atMs)) {
      const [nearest, ...others] = page.filter(fits)
      if (!nearest) continue
      if (side === 'earlier') return nearest

      // An index that lags has the nearest first. Of that minute's successes, the last one sent serves the most entries.
      const isBetter = (one: Control, best: Control): boolean =>
        one.settledAtMs < nearest.settledAtMs + MINUTE_MS && one.sentAtMs > best.sentAtMs
      return others.reduce((best, one) => (isBetter(one, best) ? one : best), nearest)
    }
    return undefined
  }

  /** Yields successes, nearest first. */
  async *#listPages(kind: string, side: Side, startMs: number): AsyncGenerator<readonly Control[]> {
    const journal = this.#journal
    const sign = side === 'later' ? 1 : -1

    if (!journal.store.listSuccesses) {
      for (const isWhole of side === 'later' ? [false] : [false, true])
        yield [...(await this.#listWithoutIndex(kind, isWhole))].sort((a, b) => sign * (a.settledAtMs - b.settledAtMs))
      return
    }

    const read = async (filter: Pick<SuccessFilter, 'atMs' | 'side'>): Promise<readonly JournalEntry[]> =>
      (await journal.step('list', async (store) =>
        store.listSuccesses?.({ ...journal.endpointScope, kind, ...filter }, PAGE_SIZE),
      )) ?? []

    // After an outage, the successes of a whole backlog may have been sent too early. So skip ever longer stretches.
    let pages = 0
    for (let atMs = startMs; ; pages += 1) {
      const entries = await read({ atMs, side })
      const last = entries.at(-1)
      if (last?.state !== 'succeeded') break

      yield entries.flatMap(toControl)
      atMs = last.settledAtMs + sign * (pages < MAX_FULL_PAGES ? 1 : 1000 * 2 ** (pages - MAX_FULL_PAGES))
    }

    // The last stretch that was skipped may end with the only sale since the outage.
    if (side === 'later' && pages > MAX_FULL_PAGES)
      yield (await read({ atMs: journal.clock.nowMs(), side: 'earlier' })).flatMap(toControl).reverse()
  }

  async #listWithoutIndex(kind: string, isWhole: boolean): Promise<readonly Control[]> {
    const journal = this.#journal
    const id = `${isWhole} ${kind}`
    const known = this.#listings.get(id)
    if (known) return known

    const controls: Control[] = []
    const createdFromMs = isWhole ? undefined : journal.clock.nowMs() - RECENT_MS
    for await (const entry of journal.listEntries(['succeeded'], kind, { createdFromMs }))
      controls.push(...toControl(entry))

    this.#listings.set(id, controls)
    return controls
  }
}

/** Whether the control's row was certainly written before this time, or certainly after it. */
export function isOnSide({ sentAtMs, settledAtMs }: Control, side: Side, atMs: number): boolean {
  return side === 'earlier' ? settledAtMs <= atMs : sentAtMs >= atMs
}

/** Where the request carries its operation ID. */
export function listIdFields(entry: JournalEntry): string[] {
  const { body, path } = toSentRequest(entry)
  const fields = findPathsTo(entry.operationId, body)
  if (path.split(/[/?&=]/).includes(encodeURIComponent(entry.operationId))) fields.push('url')
  if ((entry.key as string) === entry.operationId) fields.push('key')
  return fields
}

function toControl(entry: JournalEntry): Control[] {
  const { attempts, contradiction, droppedInDoubt, evidence, key, mayPredateJournal } = entry
  // The API may have no row for a receipt that a person has entered, or for a write that was never sent.
  const first = attempts.find((attempt) => !isCertainlyNotDone(attempt))
  if (entry.state !== 'succeeded' || !first || contradiction || evidence.at(-1)?.source === 'decision') return []

  // A replay, or "already exists", may be about another journal's request.
  const mayBeOlder =
    mayPredateJournal || first.markedReplay || (first.result === 'succeeded' && (first.status ?? 0) >= 400)
  const firstAtMs = droppedInDoubt > 0 ? entry.namedAtMs : first.beganAtMs
  const times = { sentAtMs: mayBeOlder ? 0 : firstAtMs, settledAtMs: entry.settledAtMs }
  return [{ key, dialect: entry.dialect.name, idFields: listIdFields(entry), ...times }]
}
