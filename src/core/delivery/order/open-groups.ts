/** Remembers the open writes of each group that this client has seen. It is only in memory, and may be out of date. */
import { runDetached } from '#async-context'
import { raceDeadline } from '../../async.ts'
import { isDeliverable } from '../../model/entry/entry.ts'
import type { JournalEntry } from '../../model/entry/entry.ts'
import { DAY_MS, HOUR_MS } from '../../util/time.ts'
import type { WriteContext } from '../context.ts'
import { getGroupId } from './group.ts'

/** A group remembers this many of its newest writes. */
const MAX_GROUP_SIZE = 50
/** The rest of a longer backlog is left to the scan. */
const MAX_READ_ENTRIES = 10_000
/** After this long, new writes no longer wait for a journal that is still listing. */
const MAX_READ_MS = 3000

export interface OpenWrite {
  readonly key: string
  readonly namedAtMs: number
  /** Nothing waits for it again. It has left the journal, or has failed just before the server took a newer write. */
  isPassed?: boolean
  /** When its own wait has ended, in wall time. A call stores its attempt before that wait, and sends it afterwards. */
  waitedUntilMs?: number
}

export interface Group {
  /** Oldest first. */
  readonly writes: OpenWrite[]
  /** When one of them was last observed, in wall time. */
  seenAtMs: number
  /** Called when a newer write joins, which then does the waiting. */
  onNewer?: (() => void) | undefined
}

export class OpenGroups {
  /** Set while `readOnce` is running. Never rejects. */
  reading: Promise<'ended'> | undefined
  readonly #groups = new Map<string, Group>()
  readonly #context: WriteContext
  #sweptAtMs = 0
  #hasRead = false

  constructor(context: WriteContext) {
    this.#context = context
  }

  /** A write without a key is in no group here. It is lost if it fails, so only a scheduler may choose when it is sent. */
  getId(entry: JournalEntry): string | undefined {
    return entry.keyed ? getGroupId(this.#context, entry) : undefined
  }

  find(id: string): Group | undefined {
    return this.#groups.get(id)
  }

  /**
   * Notes an entry that is queued, was left open, or has ended.
   *
   * @param namedAtMs its place in the group, if that is before the entry's own creation
   */
  observe(entry: JournalEntry, namedAtMs: number = entry.namedAtMs): void {
    const isOpen = isDeliverable(entry)
    const id = isOpen || this.#groups.size > 0 ? this.getId(entry) : undefined
    if (id === undefined) return

    const nowMs = this.#context.journal.clock.nowMs()
    const group = this.#groups.get(id) ?? { writes: [], seenAtMs: nowMs }
    const { writes } = group
    const index = writes.findIndex(({ key }) => key === entry.key)
    group.seenAtMs = nowMs

    if (!isOpen && index >= 0) writes.splice(index, 1)
    if (isOpen && index < 0) {
      const at = writes.findLastIndex((write) => write.namedAtMs <= namedAtMs) + 1
      writes.splice(at, 0, { key: entry.key, namedAtMs })
      if (at === writes.length - 1) group.onNewer?.()
      if (writes.length > MAX_GROUP_SIZE) writes.shift()
    }

    if (writes.length > 0) this.#groups.set(id, group)
    else this.#groups.delete(id)
    if (nowMs > this.#sweptAtMs + HOUR_MS) this.#sweep(nowMs)
  }

  /**
   * Call it for each new write of a started client. After a restart, the first values are reported before a scan has found
   * the older ones, so the first of them reads the journal. Without `start()`, the client may serve a single request, which
   * must not pay for a backlog.
   */
  readOnce(entry: JournalEntry): void {
    if (this.#hasRead || this.getId(entry) === undefined) return
    this.#hasRead = true

    const end = (): 'ended' => {
      this.reading = undefined
      return 'ended'
    }
    const { clock } = this.#context.journal
    const reading = runDetached(() => this.#read(entry))
    // A failure was emitted as an event.
    this.reading = raceDeadline(clock, reading, clock.monotonicMs() + MAX_READ_MS).then(end, end)
  }

  async #read({ key }: JournalEntry): Promise<void> {
    const { journal } = this.#context
    let count = 0

    for await (const entry of journal.listEntries(['pending', 'sending'])) {
      // This client's calls in progress join their groups only if they have to wait.
      if (entry.key !== key && entry.claim?.owner !== journal.owner) this.observe(entry)
      count += 1
      if (count >= MAX_READ_ENTRIES) return
    }
  }

  /** Another process may deliver a write, and this one then never sees it end. */
  #sweep(nowMs: number): void {
    this.#sweptAtMs = nowMs
    for (const [id, { seenAtMs }] of this.#groups) if (nowMs > seenAtMs + DAY_MS) this.#groups.delete(id)
  }
}
