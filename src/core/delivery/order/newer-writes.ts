/**
 * Finds out whether a stopped write is *overtaken*: a newer write of its group, with another value, has been sent or is
 * still open. To send the old one again could overwrite that value. Sends nothing.
 */
import { ClientClosedError } from '../../errors.ts'
import type { Journal } from '../../journal/journal.ts'
import { OPEN_STATES } from '../../model/entry/entry.ts'
import type { JournalEntry } from '../../model/entry/entry.ts'
import type { EntryEvent } from '../../model/entry/entry-event.ts'
import { MINUTE_MS } from '../../util/time.ts'
import type { WriteContext } from '../context.ts'
import { getGroupId } from './group.ts'

const PAGE_SIZE = 512
/** With more successes since a write, it counts as overtaken, so that a long history cannot stall a search or a retry. */
const MAX_READ_SUCCESSES = 200_000

/** When each group's newest write was called and its value, and when the newest with any other value was called. */
type Newest = Map<string, { readonly atMs: number; readonly value: string; readonly otherAtMs: number }>

/** What has been read of one kind's writes since `fromMs`. */
interface Reading {
  readonly fromMs: number
  readonly newest: Newest
  /** Where the next page of successes begins, by the time of their settlement. */
  nextAtMs: number
  successes: number
}

/** A backlog's writes are checked one by one, so they share what has been read, for a minute. */
const finders = new WeakMap<Journal, NewerWrites>()

/**
 * @throws {JournalUnavailableError} the journal could not be read
 * @throws {ClientClosedError} the client was closed meanwhile
 */
export async function isOvertaken(context: WriteContext, entry: JournalEntry): Promise<boolean> {
  const { journal } = context
  const groupId = getGroupId(context, entry)
  if (groupId === undefined) return false

  const finder = finders.get(journal) ?? new NewerWrites(context)
  if (!finders.has(journal)) {
    finders.set(journal, finder)
    void journal.clock.sleep(MINUTE_MS, journal.closing, 'idle').then(() => finders.delete(journal))
  }
  return await finder.hasNewer(entry, groupId)
}

/**
 * A write that a search has released can wait long for its attempt, while another process sends a newer value.
 *
 * @returns the event that rejects it, if it is overtaken by now
 */
export async function recheckReleased(context: WriteContext, entry: JournalEntry): Promise<EntryEvent | undefined> {
  if (!(await isOvertaken(context, entry))) return undefined

  const atMs = context.journal.clock.nowMs()
  const evidence = { source: 'look-up', found: 'nothing', conclusive: true, isOvertaken: true, atMs } as const
  return { kind: 'evidence', evidence, treatAs: 'not-applied' }
}

/**
 * When the app first asked for the entry's value. A retry creates the next revision much later.
 *
 * @throws {JournalUnavailableError} the journal could not be read
 */
export async function findFirstCallMs(journal: Journal, entry: JournalEntry): Promise<number> {
  const [first = entry] = entry.revision > 1 ? await journal.findRevisions(entry) : []
  return first.namedAtMs
}

class NewerWrites {
  readonly #context: WriteContext
  readonly #readings = new Map<string, Reading>()
  #queue: Promise<unknown> = Promise.resolve()

  constructor(context: WriteContext) {
    this.#context = context
  }

  hasNewer(entry: JournalEntry, groupId: string): Promise<boolean> {
    const checking = this.#queue.then(() => this.#hasNewer(entry, groupId))
    this.#queue = checking.catch(() => {})
    return checking
  }

  async #hasNewer(entry: JournalEntry, groupId: string): Promise<boolean> {
    const { journal } = this.#context
    const { kind } = entry
    const calledAtMs = await findFirstCallMs(journal, entry)
    const reading = await this.#getReading(kind, calledAtMs)

    // Read on each time, because another process may have sent a newer write since the last check.
    for (let isAtEnd = !journal.store.listSuccesses, limit = PAGE_SIZE; ;) {
      const newest = reading.newest.get(groupId)
      const otherAtMs = newest?.value === getValue(entry) ? newest.otherAtMs : newest?.atMs
      if ((otherAtMs ?? -Infinity) > calledAtMs || reading.successes > MAX_READ_SUCCESSES) return true
      if (isAtEnd) return false

      const filter = { ...journal.endpointScope, kind, atMs: reading.nextAtMs, side: 'later' } as const
      const page = (await journal.step('list', async (store) => store.listSuccesses?.(filter, limit))) ?? []
      for (const success of page) await this.#add(reading.newest, success)

      // The next page repeats the last millisecond, which may have more successes. If that has filled this page, it grows.
      const last = page.at(-1)
      if (last?.state === 'succeeded' && last.settledAtMs > filter.atMs) {
        reading.nextAtMs = last.settledAtMs
        reading.successes += page.length
      } else if (page.length < limit) isAtEnd = true
      else limit *= 2
    }
  }

  /** Reads the open writes before the successes, so that one that succeeds meanwhile is in either list. */
  async #getReading(kind: string, calledAtMs: number): Promise<Reading> {
    const { journal } = this.#context
    const known = this.#readings.get(kind)
    if (known && known.fromMs <= calledAtMs) return known

    // A backlog is checked in any order. Going twice as far back keeps each older write from starting over.
    const fromMs = known ? 2 * calledAtMs - Math.max(calledAtMs, journal.clock.nowMs()) : calledAtMs
    const newest: Newest = new Map()
    const states = journal.store.listSuccesses ? OPEN_STATES : [...OPEN_STATES, 'succeeded' as const]
    for await (const other of journal.listEntries(states, kind, { createdFromMs: fromMs }))
      await this.#add(newest, other)

    // A listing ends early when the client closes.
    if (journal.closing.aborted) throw new ClientClosedError('The client is closed. Nothing was stored or sent.')

    const reading = { fromMs, newest, nextAtMs: fromMs, successes: 0 }
    this.#readings.set(kind, reading)
    return reading
  }

  async #add(newest: Newest, entry: JournalEntry): Promise<void> {
    const groupId = getGroupId(this.#context, entry)
    if (groupId === undefined) return

    const added = {
      atMs: await findFirstCallMs(this.#context.journal, entry),
      value: getValue(entry),
      otherAtMs: -Infinity,
    }
    const known = newest.get(groupId) ?? added
    const [earlier, later] = added.atMs > known.atMs ? [known, added] : [added, known]
    const otherAtMs = earlier.value === later.value ? earlier.otherAtMs : earlier.atMs
    newest.set(groupId, { ...later, otherAtMs: Math.max(later.otherAtMs, otherAtMs) })
  }
}

/** To repeat a value overwrites nothing. So a meter whose events each count 1 is never overtaken. */
function getValue({ fingerprint, kind }: JournalEntry): string {
  return (kind === 'usage' && fingerprint['quantity']) || JSON.stringify(fingerprint)
}
