/**
 * Schedules statements on a limited number of connections, and batches queued calls of the same kind. A statement is
 * retried after a connection error, which is safe because a write only applies if the row still has the expected
 * version.
 */
import { exponentialMs } from '../../../core/backoff.ts'
import { JournalUnavailableError } from '../../../core/errors.ts'
import { classifyDriverError, failureToError, NO_CONNECTION } from './errors.ts'
import { countIdleConnections, createQuery, withClient } from './pool.ts'
import type { PostgresPool, Query } from './pool.ts'

/** How long a statement waits for another transaction's lock. A batch waits less, because it holds up other calls. */
const LOCK_TIMEOUT_MS = { inGroup: 200, alone: 1000 }
/**
 * PostgreSQL's `lock_timeout` expires at least this long before the call's own deadline, so that a statement cannot get
 * its lock and write after the caller has given up.
 */
const RESPONSE_MARGIN_MS = 250
/** The maximum number of tries after connection errors, not counting those on the pool's idle connections. */
const MAX_TRIES = 4
const FIRST_RETRY_MS = 40
const MAX_BATCH_SIZE = 256
const MAX_BATCH_CHARS = 1_000_000

/** Runs calls of one kind as a batch. */
export interface BatchHandler<Input, Output> {
  readonly kind: string
  /** `true` for reads. They change nothing, so a retry need not check whether an earlier try was committed. */
  readonly isRead: boolean
  /** Returns IDs for the rows that a call touches. Calls that touch the same row are never batched together. */
  getRowIds(input: Input): readonly string[]
  /** The approximate size in characters. */
  sizeOf(input: Input): number
  /**
   * Runs a batch and returns the results in the same order.
   *
   * @param jobs `isInDoubt` means that an earlier try may have been committed, but its response was lost
   */
  run(
    query: Query,
    jobs: readonly { readonly input: Input; readonly isInDoubt: boolean }[],
    lockMs: number,
  ): Promise<Output[]>
}

export interface SchedulerSettings {
  readonly pool: PostgresPool
  readonly connections: number
  readonly timeoutMs: number
}

/** A queued call. */
interface Job {
  readonly handler: BatchHandler<never, unknown>
  readonly input: unknown
  readonly rowIds: readonly string[]
  readonly size: number
  /** The caller's deadline, as a `performance.now()` time. */
  readonly untilMs: number
  /** A statement that is sent later could commit after the call has thrown, and its write would then be billed. */
  readonly sendByMs: number
  tries: number
  /** How many more tries may fail on a dead idle connection without counting. Set after the first such failure. */
  idleTries?: number
  /** Set after its batch has failed, so that the call is retried in its own statement. */
  isAlone: boolean
  isInDoubt: boolean
  notBeforeMs: number
  /** Why the last try failed, such as a lock. It stays the call's error if no time is left for another try. */
  lastError?: unknown
  readonly resolve: (value: unknown) => void
  readonly reject: (error: unknown) => void
}

const UNBATCHED: BatchHandler<(query: Query) => Promise<unknown>, unknown> = {
  kind: 'alone',
  isRead: true,
  getRowIds: () => ['alone'],
  sizeOf: () => 0,
  run: async (query, jobs) => {
    const results: unknown[] = []
    for (const { input } of jobs) results.push(await input(query))
    return results
  },
}

export class QueryScheduler {
  readonly #settings: SchedulerSettings
  readonly #open = new Set<Promise<unknown>>()
  #waiting: Job[] = []
  /** The number of running batches, each on its own connection. */
  #running = 0
  #timer: ReturnType<typeof setTimeout> | undefined
  #isScheduled = false
  #prefersBatched = false

  constructor(settings: SchedulerSettings) {
    this.#settings = settings
  }

  /** Runs a call, batched with other calls of the same kind where possible. */
  runBatched<Input, Output>(handler: BatchHandler<Input, Output>, input: Input): Promise<Output> {
    return this.#enqueue(handler, input) as Promise<Output>
  }

  /** Runs statements on their own connection. They may be retried, so they must be idempotent. */
  run<Output>(run: (query: Query) => Promise<Output>): Promise<Output> {
    return this.#enqueue(UNBATCHED, run) as Promise<Output>
  }

  /** Resolves when no call is pending. */
  async drain(): Promise<void> {
    while (this.#open.size > 0) await Promise.allSettled(this.#open)
  }

  #enqueue(handler: BatchHandler<never, unknown>, input: unknown): Promise<unknown> {
    const { timeoutMs } = this.#settings
    const untilMs = performance.now() + timeoutMs
    const promise = new Promise<unknown>((resolve, reject) => {
      this.#waiting.push({
        handler,
        input,
        rowIds: handler.getRowIds(input as never),
        size: handler.sizeOf(input as never),
        untilMs,
        sendByMs: untilMs - Math.min(RESPONSE_MARGIN_MS, timeoutMs / 10),
        tries: 0,
        isAlone: false,
        isInDoubt: false,
        notBeforeMs: 0,
        resolve,
        reject,
      })
    })

    const settled: Promise<void> = promise.then(
      () => void this.#open.delete(settled),
      () => void this.#open.delete(settled),
    )
    this.#open.add(settled)

    this.#schedule()
    return promise
  }

  /** Dispatches in a microtask, so that calls made in the same tick are batched. */
  #schedule(): void {
    if (this.#isScheduled) return
    this.#isScheduled = true
    queueMicrotask(() => {
      this.#isScheduled = false
      this.#dispatch()
    })
  }

  #dispatch(): void {
    clearTimeout(this.#timer)
    const { connections } = this.#settings
    while (this.#running < connections) {
      const batch = this.#takeBatch()
      if (batch.length === 0) break
      this.#running += 1
      void this.#runBatch(batch).finally(() => {
        this.#running -= 1
        this.#dispatch()
      })
    }

    // Spreading a long queue into `Math.min` would overflow the stack.
    const soonestMs = this.#waiting.reduce((ms, job) => Math.min(ms, job.notBeforeMs), Infinity)
    if (this.#running < connections && Number.isFinite(soonestMs))
      this.#timer = setTimeout(() => this.#dispatch(), Math.max(1, soonestMs - performance.now()))
  }

  #takeBatch(): readonly Job[] {
    const nowMs = performance.now()
    const isDue = (job: Job): boolean => job.notBeforeMs <= nowMs

    // Each tenant's scan needs statements of its own, and in an outage a thousand of them can be waiting. A billing
    // call's statements are batched, so give those every second turn.
    const batched = this.#prefersBatched
      ? this.#waiting.find((job) => job.handler !== UNBATCHED && isDue(job))
      : undefined
    const first = batched ?? this.#waiting.find(isDue)
    if (!first) return []
    this.#prefersBatched = first.handler === UNBATCHED

    const batch = new Set([first])
    const rowIds = new Set(first.rowIds)
    let size = first.size
    for (const job of first.isAlone ? [] : this.#waiting) {
      if (job === first || job.handler.kind !== first.handler.kind || job.isAlone || !isDue(job)) continue
      if (batch.size >= MAX_BATCH_SIZE || size + job.size > MAX_BATCH_CHARS) break
      if (job.rowIds.some((rowId) => rowIds.has(rowId))) continue

      batch.add(job)
      size += job.size
      for (const rowId of job.rowIds) rowIds.add(rowId)
    }

    this.#waiting = this.#waiting.filter((job) => !batch.has(job))
    return [...batch]
  }

  /** Never rejects: errors go to the callers in the batch. */
  async #runBatch(batch: readonly Job[]): Promise<void> {
    const handler = batch[0]?.handler
    if (!handler) return

    const isShared = batch.length > 1
    const untilMs = Math.min(...batch.map((job) => job.untilMs))

    let wasSent = false
    let isTooLate = false
    try {
      const results = await withClient(this.#settings.pool, untilMs, async (client) => {
        // The wait for this connection may have used up most of the time.
        const nowMs = performance.now()
        isTooLate = batch.some((job) => job.sendByMs <= nowMs)
        if (isTooLate) throw new JournalUnavailableError(NO_CONNECTION, { fault: 'timeout' })

        const leftMs = Math.max(1, Math.floor(untilMs - nowMs - RESPONSE_MARGIN_MS))
        const lockMs = Math.min(leftMs, isShared ? LOCK_TIMEOUT_MS.inGroup : LOCK_TIMEOUT_MS.alone)

        wasSent = true
        const jobs = batch.map(({ input, isInDoubt }) => ({ input: input as never, isInDoubt }))
        return await handler.run(createQuery(client), jobs, lockMs)
      })
      for (const [index, job] of batch.entries()) job.resolve(results[index])
    } catch (error) {
      for (const job of batch) {
        if (!isTooLate) job.lastError = error
        if (planRetry(job, error, { wasSent, wasShared: isShared, pool: this.#settings.pool })) this.#waiting.push(job)
        else job.reject(failureToError(classifyDriverError(job.lastError ?? error), job.isInDoubt))
      }
    }
  }
}

/** Records a failed try in the job, sets the time of its retry, and returns whether to retry. */
function planRetry(
  job: Job,
  error: unknown,
  { wasSent, wasShared, pool }: { wasSent: boolean; wasShared: boolean; pool: PostgresPool },
): boolean {
  const mayHaveCommitted = wasSent && !job.handler.isRead
  const failure = classifyDriverError(error)
  const nowMs = performance.now()

  switch (failure.kind) {
    case 'broken':
      job.isInDoubt ||= mayHaveCommitted && !failure.isNotExecuted
      if (wasSent && (job.idleTries ??= countIdleConnections(pool)) > 0) {
        job.idleTries -= 1
        return nowMs < job.untilMs
      }

      job.tries += 1
      job.notBeforeMs = nowMs + exponentialMs(FIRST_RETRY_MS, job.tries - 1) * (0.5 + Math.random())
      return job.tries < MAX_TRIES && job.notBeforeMs < job.untilMs
    case 'busy':
      // Another transaction holds a lock. Retry each call separately, so that only the affected one waits.
      job.isAlone = true
      job.notBeforeMs = wasShared ? 0 : nowMs + 10 + Math.random() * 40
      return nowMs < job.untilMs
    case 'other':
      // One call has failed the whole batch. Retry each separately, so that the others succeed.
      job.isAlone = true
      job.notBeforeMs = 0
      return wasShared
    case 'known':
      if (failure.fault !== 'timeout') return false
      job.isInDoubt ||= mayHaveCommitted
      // A batch times out at its earliest deadline, so this call may still have time left.
      return wasShared && nowMs < job.sendByMs
  }
}
