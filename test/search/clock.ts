/** Virtual time beside a real database. It stands still while a query runs, so that no timeout overtakes one. */
import type { JournalStore } from 'billonce/extend'
import { vi } from 'vitest'

const running = new Set<Promise<unknown>>()

/** Stops time until `work` has ended. */
export function holdTime<T>(work: Promise<T>): Promise<T> {
  const release = (): void => void running.delete(ended)
  const ended = work.then(release, release)
  running.add(ended)
  return work
}

/** Returns the journal with methods that stop time. Its `close` does nothing, because a command would call it. */
export function holdTimeIn(journal: JournalStore): JournalStore {
  const wrap = (member: unknown): unknown => {
    if (typeof member !== 'function') return member
    return (...args: unknown[]): unknown => {
      const result: unknown = Reflect.apply(member, journal, args)
      return result instanceof Promise ? holdTime(result) : result
    }
  }
  const members = Object.entries(journal).map(([name, member]) => [name, wrap(member)])
  return { ...(Object.fromEntries(members) as JournalStore), close: async () => {} }
}

/** Fires one timer after the other, until `work` has ended. */
export async function runUntil<T>(work: Promise<T>): Promise<T> {
  let hasEnded = false
  const watched = work.finally(() => (hasEnded = true))
  watched.catch(() => {})

  for (;;) {
    await waitUntilIdle()
    if (hasEnded) return await watched
    vi.advanceTimersToNextTimer()
  }
}

export async function runFor(ms: number): Promise<void> {
  await runUntil(new Promise((resolve) => setTimeout(resolve, ms)))
}

/** Lets time pass as for a suspended process: each timer fires only once. */
export async function skipTime(ms: number): Promise<void> {
  await waitUntilIdle()
  vi.advanceTimersByTime(ms)
  await waitUntilIdle()
}

async function waitUntilIdle(): Promise<void> {
  /** The transport yields to the event loop once before it reads a response. */
  const QUIET_TURNS = 3

  for (let turns = 0; turns < QUIET_TURNS; turns += 1) {
    await new Promise((resolve) => setImmediate(resolve))
    for (; running.size > 0; turns = -1) await Promise.all(running)
  }
}
