/**
 * Group commit: concurrent writes share one transaction and one fsync, and each is acknowledged after the commit. Also
 * schedules the WAL's delayed syncs, checkpoints and truncation.
 */
import { isOpenState } from '../../core/model/entry/entry.ts'
import { isBusy, toErrorResponse } from './errors.ts'
import { sleepBriefly } from './file.ts'
import type { JournalFile } from './file.ts'
import type { TaskResult, ThreadSettings, WriteTask } from './protocol.ts'
import { runWrite } from './writes.ts'

/** Limits a transaction's size, so that the first write of a large burst does not wait for the last. */
const MAX_GROUP_SIZE = 512
/**
 * Checkpoint the WAL after 128 writes if they took at least 16 commits, and after 1,024 writes in any case. A
 * checkpoint costs three fsyncs. Without the minimum of commits, large batches would trigger one on every other commit.
 */
const CHECKPOINT = { writes: 128, commits: 16, maxWrites: 1024 }
/**
 * A process also checkpoints after its first commit if the WAL is at least this large, because short-lived processes
 * never reach the counts in `CHECKPOINT`.
 */
const LARGE_WAL_BYTES = 4 * 2 ** 20
/**
 * A quiet process checkpoints after this delay. Otherwise its entries could stay in the WAL for days, and be lost if
 * only the main file is copied after a kill. Keep it long: a checkpoint costs three fsyncs, and can damage a
 * backup of the folder that has copied the main file, but not yet the WAL.
 */
const CHECKPOINT_DELAY_MS = 60_000
/** With `settle: 'lazy'`, a receipt is synced to disk after this delay, unless another commit syncs it first. */
const FLUSH_DELAY_MS = 50
/** The delay between pruning and truncating the WAL. */
const CLEAR_DELAY_MS = 1000

interface QueuedWrite {
  readonly task: WriteTask
  /** The deadline for getting the write lock, as a `performance.now()` time. */
  readonly untilMs: number
  /** Set after its group has failed, so that the write is retried in its own transaction. */
  isAlone: boolean
}

/** The worker's connection to the main thread. */
export interface Channel {
  /** Queues the tasks that have arrived, without returning to the event loop. */
  readonly receive: () => void
  readonly sendResults: (results: readonly TaskResult[]) => void
}

export class GroupCommit {
  readonly #file: JournalFile
  readonly #settings: ThreadSettings
  readonly #channel: Channel
  #waiting: QueuedWrite[] = []
  #sinceCheckpoint = { writes: 0, commits: 0 }
  #isFirstCommit = true
  /** Set while this process has commits that are only in the WAL. */
  #checkpointTimer: NodeJS.Timeout | undefined
  /** Set while there are receipts that are committed but not synced. */
  #flushTimer: NodeJS.Timeout | undefined
  /** Set while the WAL may contain pruned data. */
  #clearTimer: NodeJS.Timeout | undefined
  #isClosing = false

  constructor(file: JournalFile, settings: ThreadSettings, mail: Channel) {
    this.#file = file
    this.#settings = settings
    this.#channel = mail
  }

  get isIdle(): boolean {
    return this.#waiting.length === 0
  }

  add(task: WriteTask, untilMs: number): void {
    this.#waiting.push({ task, untilMs, isAlone: false })
  }

  /** Commits the queued writes in one transaction. If the file is locked, they stay queued for the next call. */
  commit(): void {
    const size = this.#waiting[0]?.isAlone === true ? 1 : MAX_GROUP_SIZE
    const first = this.#waiting.slice(0, size)
    const isFlushed = !this.#settings.isLazy || !first.every(({ task }) => task.task === 'replace' && task.isReceipt)
    if (!this.#begin(first, isFlushed)) return

    const group = this.#waiting.splice(0, size)
    const results = this.#writeAll(group, isFlushed ? size : group.length)
    if (results === undefined) return
    this.#channel.sendResults(results)

    if (isFlushed) this.#stopFlushTimer()
    else this.#flushTimer ??= setTimeout(() => this.#flush(), FLUSH_DELAY_MS)
    const isPruning = group.some(({ task }) => task.task === 'remove' || (task.task === 'replace' && task.row[5] === 1))
    if (isPruning) this.#clearTimer ??= setTimeout(() => this.#clear(), CLEAR_DELAY_MS)

    this.#sinceCheckpoint.writes += group.length
    this.#sinceCheckpoint.commits += 1
    this.#scheduleCheckpoint()
    this.#checkpointIfDue()
  }

  /** Runs a pending sync or truncation now. Call it before closing the file. */
  close(): void {
    this.#isClosing = true
    clearTimeout(this.#checkpointTimer)
    if (this.#flushTimer !== undefined) this.#flush()
    // Truncate the WAL now. Closing only removes it if no other process has the file open.
    if (this.#clearTimer !== undefined) this.#clear()
  }

  /** @returns whether a transaction is open now */
  #begin(first: readonly QueuedWrite[], isFlushed: boolean): boolean {
    try {
      this.#file.disconnectIfStale()

      // Check that the file was not removed or replaced, because a request may be sent once a write is stored. Skip the
      // check if every write stores a final state, since no request follows those.
      const isSettling = first.every(({ task }) => task.task === 'replace' && !isOpenState(task.row[3]))
      if (!isSettling) this.#file.assertInPlace()

      this.#file.begin(isFlushed)
      return true
    } catch (error) {
      const isLocked = isBusy(error)
      const nowMs = performance.now()
      const late = this.#waiting.filter(({ untilMs }) => !isLocked || untilMs <= nowMs)
      this.#waiting = this.#waiting.filter((waiting) => !late.includes(waiting))
      this.#channel.sendResults(late.map(({ task }) => toErrorResponse(task.id, error, this.#settings)))

      if (isLocked) sleepBriefly()
      return false
    }
  }

  /**
   * Runs a group of writes and commits it.
   *
   * @param limit writes that arrive meanwhile join the group, up to this size
   * @returns `undefined` if the group failed. Each write has then been rejected or queued for a retry
   */
  #writeAll(group: QueuedWrite[], limit: number): readonly TaskResult[] | undefined {
    const results: TaskResult[] = []
    let isWritten = false

    try {
      this.#file.assertFormat()
      // The group grows while the loop runs.
      for (const { task } of group) {
        results.push({ id: task.id, value: runWrite(this.#file, task) })
        if (results.length < group.length || group.length >= limit) continue
        this.#channel.receive()
        group.push(...this.#waiting.splice(0, limit - group.length))
      }

      isWritten = true
      this.#file.statement('COMMIT').run()
      this.#file.assertWalInPlace()
      return results
    } catch (error) {
      this.#file.rollBack()

      // If COMMIT failed, reject every write that changed a row: it may not be on disk, so its request must not be
      // sent. Retry the writes that changed nothing, one by one. If a statement failed before COMMIT, retry all writes
      // one by one. Keep the connection open: a new one would treat this transaction's WAL frames as committed,
      // although the kernel may have dropped them.
      const again = group.filter((_, index) => group.length > 1 && !(isWritten && hasChangedRows(results[index])))
      const lost = group.filter((waiting) => !again.includes(waiting))

      for (const waiting of again) waiting.isAlone = true
      this.#waiting = [...again, ...this.#waiting]
      this.#channel.sendResults(lost.map(({ task }) => toErrorResponse(task.id, error, this.#settings)))
      return undefined
    }
  }

  /** Checkpoints after the results are sent. SQLite's automatic checkpoint would delay the commit instead. */
  #checkpointIfDue(): void {
    try {
      if (this.#isFirstCommit && this.#file.walBytes >= LARGE_WAL_BYTES) this.#sinceCheckpoint.writes = Infinity
      this.#isFirstCommit = false
      const { writes, commits } = this.#sinceCheckpoint
      if (writes < (commits < CHECKPOINT.commits ? CHECKPOINT.maxWrites : CHECKPOINT.writes)) return
      this.#checkpoint()
    } catch {
      // The data is safe in the WAL, and the next commit tries again.
    }
  }

  #scheduleCheckpoint(): void {
    this.#checkpointTimer ??= setTimeout(() => {
      // Schedule the retry first. A checkpoint that copies the whole WAL cancels it.
      this.#checkpointTimer = undefined
      this.#scheduleCheckpoint()
      try {
        this.#checkpoint()
      } catch {
        // Another process is writing. The data is safe in the WAL.
      }
    }, CHECKPOINT_DELAY_MS)
  }

  #checkpoint(): void {
    const isWhole = this.#file.checkpoint()
    this.#sinceCheckpoint = { writes: 0, commits: 0 }
    if (!isWhole) return

    clearTimeout(this.#checkpointTimer)
    this.#checkpointTimer = undefined
  }

  /** Runs fsync for receipts that were committed without it (`settle: 'lazy'`), if no later commit has done so. */
  #flush(): void {
    this.#stopFlushTimer()
    try {
      this.#file.flushWal()
    } catch {
      // No retry is needed when closing: the last process to close the file syncs it.
      if (!this.#isClosing) this.#flushTimer = setTimeout(() => this.#flush(), FLUSH_DELAY_MS)
    }
  }

  #stopFlushTimer(): void {
    clearTimeout(this.#flushTimer)
    this.#flushTimer = undefined
  }

  /** Truncates the WAL, where pruned bodies would otherwise stay until they are overwritten. */
  #clear(): void {
    clearTimeout(this.#clearTimer)
    this.#clearTimer = undefined
    try {
      if (this.#file.clearWal()) return
    } catch {
      // Retry below, just as when a reader blocks the truncation.
    }
    if (!this.#isClosing) this.#clearTimer = setTimeout(() => this.#clear(), CLEAR_DELAY_MS)
  }
}

/** A successful insert returns `null`, and the other writes return `true`. */
function hasChangedRows(result: TaskResult | undefined): boolean {
  return result !== undefined && 'value' in result && (result.value === null || result.value === true)
}
