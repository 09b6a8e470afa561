/** A journal on a simulated disk that outlives its processes. Any journal call can be made to fail, hang or crash. */
import { memoryJournal } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import type { Timeline } from './timeline.ts'

/** With `late`, the call reports a failure but takes effect a while later. */
export const JOURNAL_FAULTS = [
  'fails',
  'fails-but-written',
  'late',
  'hangs',
  'hangs-but-written',
  'crash-before',
  'crash-after',
] as const
export type JournalFaultKind = (typeof JOURNAL_FAULTS)[number]

/** The delay of a `late` write. */
const LATE_MS = 3000

/** What a journal needs of the process that opens it. */
export interface JournalUser {
  readonly owner: string
  readonly isAlive: boolean
  readonly line: Timeline
  takeFault(place: 'journal'): string | undefined
  note(text: string): void
  crash(): void
  isGone(owner: string): boolean
}

/** Storage shared by several processes. */
export class Disk {
  readonly store: JournalStore = memoryJournal()
  readonly bornAtMs: number
  readonly number: number

  constructor(bornAtMs: number, number: number) {
    this.bornAtMs = bornAtMs
    this.number = number
  }
}

/** The user's own transaction in the journal's database. Its writes become visible on commit. */
export class Transaction {
  readonly #writes: (() => Promise<unknown>)[] = []

  within(store: JournalStore): JournalStore {
    const later = (write: () => Promise<unknown>): void => void this.#writes.push(write)
    return {
      ...store,
      async insert(entry, seen) {
        const found = await store.history(entry)
        if (found.length !== seen.length) return { inserted: false, found }
        later(() => store.insert(entry, seen))
        return { inserted: true }
      },
      async replace(entry) {
        const there = await store.get(entry.endpoint, entry.key)
        if (there?.version !== entry.version - 1) return false
        later(() => store.replace(entry))
        return true
      },
    }
  }

  async commit(): Promise<void> {
    for (const write of this.#writes) await write()
  }
}

/** Creates a new promise each time, because a shared one would retain all its waiters in memory. */
const never = (): Promise<never> => new Promise(() => {})

/** The optional methods that a journal may have. */
export type OptionalListing = 'listSuccesses' | 'listUnhandled'

/** One process's connection to the journal. */
export function openJournal(disk: Disk, process: JournalUser, listings: readonly OptionalListing[] = []): JournalStore {
  const { store } = disk
  const call = <T>(name: string, action: () => Promise<T>): Promise<T> => {
    if (!process.isAlive) return never()
    const fault = process.takeFault('journal')
    if (!fault) return unlessCrashed(process, action())
    process.note(`its journal: ${name} ${fault}`)
    switch (fault as JournalFaultKind) {
      case 'fails':
        return Promise.reject(new Error('The disk is gone.'))
      case 'fails-but-written':
        return action().then(() => Promise.reject(new Error('The answer was lost.')))
      case 'late':
        process.line.after(LATE_MS, () => void action())
        return Promise.reject(new Error('No answer in time.'))
      case 'hangs':
        return never()
      case 'hangs-but-written':
        void action()
        return never()
      case 'crash-before':
        process.crash()
        return never()
      case 'crash-after':
        void action()
        process.crash()
        return never()
    }
  }
  const journal: JournalStore = {
    durable: true,
    owner: process.owner,
    insert: (entry, seen) => call('insert', () => store.insert(entry, seen)),
    replace: (entry) => call('replace', () => store.replace(entry)),
    get: (endpoint, key) => call('get', () => store.get(endpoint, key)),
    getByKey: (key) => call('getByKey', () => store.getByKey(key)),
    history: (name) => call('history', () => store.history(name)),
    listDeliverable: (...args) => call('listDeliverable', () => store.listDeliverable(...args)),
    countOpen: () => call('countOpen', () => store.countOpen()),
    list: (...args) => call('list', () => store.list(...args)),
    ...(listings.includes('listSuccesses') && {
      listSuccesses: (...args) => call('listSuccesses', () => store.listSuccesses!(...args)),
    }),
    ...(listings.includes('listUnhandled') && {
      listUnhandled: (...args) => call('listUnhandled', () => store.listUnhandled!(...args)),
    }),
    remove: (entries) => call('remove', () => store.remove(entries)),
    knowsSinceMs: () => Promise.resolve(disk.bornAtMs),
    isGone: (owner) => Promise.resolve(process.isGone(owner)),
    within: (transaction) => Promise.resolve((transaction as Transaction).within(journal)),
    close: () => Promise.resolve(),
  }
  return journal
}

/** Never settles if the process has crashed meanwhile. */
async function unlessCrashed<T>(process: JournalUser, work: Promise<T>): Promise<T> {
  const result = await work
  return process.isAlive ? result : await never()
}
