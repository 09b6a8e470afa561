/**
 * Tracks the entries that `resume` has to send. Their final states are read from the journal instead of the client's
 * summary, because `resume` may be interrupted and the application may be sending the same entries.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import type { Group } from './groups.ts'
import { readJournalClock } from './open.ts'
import { PAGE_SIZE } from './scan.ts'

export interface Backlog {
  readonly group: Group
  readonly keys: readonly string[]
  /** The number of usage batches that are still collecting events, and so are not due yet. */
  readonly collecting: number
}

type Tally = Record<'total' | 'succeeded' | 'accepted' | 'rejected' | 'canceled' | 'unknown' | 'waiting', number>
/** How long `countBacklog` waits for requests that other processes have in flight. */
const IN_FLIGHT_WAIT_MS = 5000

/**
 * Collects the keys of a group's `pending` and `sending` entries. A usage batch that would become due before the
 * deadline is made due now, because the process that was filling it may have crashed. If that process is still running,
 * it just starts a new batch.
 */
export async function prepareBacklog(store: JournalStore, group: Group, deadlineMs: number): Promise<Backlog> {
  const keys: string[] = []
  let collecting = 0
  let after: string | undefined
  do {
    const page = await store.listDeliverable(group, PAGE_SIZE, after)
    for (const entry of page.entries) {
      const nowMs = readJournalClock(store)
      // If `replace` fails with a version conflict, the meter has just added to this batch. Its process is then still
      // running and will send the batch, so skip it.
      const isDue =
        !isCollecting(entry, nowMs) ||
        (entry.state === 'pending' &&
          entry.notBeforeMs <= nowMs + deadlineMs &&
          (await store.replace({ ...entry, version: entry.version + 1, nextAttemptAtMs: nowMs, notBeforeMs: 0 })))
      if (isDue) keys.push(entry.key)
      else collecting += 1
    }
    after = page.next
  } while (after !== undefined)
  return { group, keys, collecting }
}

/**
 * Wraps the journal to hide usage batches that are still collecting events, so that `resume()` does not wait for them.
 */
export function hideOpenBatches(store: JournalStore): JournalStore {
  const listDeliverable: JournalStore['listDeliverable'] = async (...args) => {
    const page = await store.listDeliverable(...args)
    return { ...page, entries: page.entries.filter((entry) => !isCollecting(entry, readJournalClock(store))) }
  }
  // A proxy instead of a spread, because a config module's journal may be frozen or a class instance.
  return new Proxy(Object.create(store) as JournalStore, {
    get(_, name) {
      const member: unknown = name === 'listDeliverable' ? listDeliverable : Reflect.get(store, name)
      return typeof member === 'function' ? (member.bind(store) as unknown) : member
    },
  })
}

/**
 * Whether the entry is a usage batch that is still collecting events. No other entry has a `notBeforeMs` before its
 * first attempt.
 */
function isCollecting(entry: JournalEntry, nowMs: number): boolean {
  return entry.state === 'pending' && entry.attemptsBegun === 0 && entry.notBeforeMs > nowMs
}

/**
 * Counts the backlog's entries by current state. Waits briefly for requests in flight, unless the signal has aborted.
 */
export async function countBacklog(store: JournalStore, { group, keys }: Backlog, signal: AbortSignal): Promise<Tally> {
  const tally = { total: 0, succeeded: 0, accepted: 0, rejected: 0, canceled: 0, unknown: 0, waiting: 0 }
  const untilMs = performance.now() + IN_FLIGHT_WAIT_MS
  const count = async (key: string): Promise<void> => {
    const entry = await store.get(group.endpoint, key)
    // Another process has settled and pruned the entry.
    if (!entry) return
    const isInFlight = entry.state === 'sending' && entry.reason === 'in-flight' && entry.claim !== null
    // With a shared journal, another worker may have picked up this batch and be about to send it.
    const isAboutToBeSent = entry.kind === 'usage' && entry.state === 'pending' && entry.reason === 'not-yet-tried'
    if ((isInFlight || isAboutToBeSent) && !signal.aborted && performance.now() < untilMs) {
      await sleep(100)
      return await count(key)
    }
    tally.total += 1
    tally[entry.state === 'pending' || entry.state === 'sending' ? 'waiting' : entry.state] += 1
  }
  for (let at = 0; at < keys.length; at += PAGE_SIZE) await Promise.all(keys.slice(at, at + PAGE_SIZE).map(count))
  return tally
}
