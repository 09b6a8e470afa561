/** Helpers that wait for promises: with a deadline, or with limited concurrency. */
import type { Clock } from './runtime.ts'

/**
 * The `reason` to pass to `abort()` when it only ends a wait. Without a reason, the runtime would create an error each
 * time, and capturing its stack trace is slow.
 */
export const WAIT_ENDED = 'done'

/**
 * Waits for `work` until a monotonic deadline passes or the signal fires. The work itself is not canceled.
 *
 * @returns the result of `work`, or `undefined` if the deadline or the signal came first
 */
export function raceDeadline<T>(
  runtime: Pick<Clock, 'monotonicMs' | 'timer'>,
  work: Promise<T>,
  deadlineAtMs: number,
  signal?: AbortSignal,
): Promise<T | undefined> {
  const leftMs = deadlineAtMs - runtime.monotonicMs()

  return new Promise((resolve, reject) => {
    const leave = (value?: T): void => {
      stopTimer?.()
      signal?.removeEventListener('abort', giveUp)
      resolve(value)
    }
    const giveUp = (): void => leave()

    const stopTimer = leftMs > 0 && leftMs < Infinity ? runtime.timer(leftMs, giveUp) : undefined
    signal?.addEventListener('abort', giveUp)
    work.then(leave, (error: unknown) => {
      reject(error)
      leave()
    })

    // The deadline has passed or the signal has fired. Wait one tick, so that work that has already finished still
    // wins.
    if (leftMs <= 0 || signal?.aborted) void Promise.resolve().then(giveUp)
  })
}

/** {@link raceDeadline} on the platform's timers, for code that has no injected clock. `Infinity` sets no timer. */
export function raceTimeout<T>(work: Promise<T>, timeoutMs: number): Promise<T | undefined> {
  const timer = (ms: number, wake: () => void): (() => void) => {
    const id = setTimeout(wake, ms)
    return () => clearTimeout(id)
  }
  return raceDeadline({ monotonicMs: () => 0, timer }, work, timeoutMs)
}

/**
 * Runs `work` for each item, in order, with at most `limit` running at once. Resolves when all have finished. `work`
 * must not reject.
 */
export async function forEachConcurrent<T>(
  items: AsyncIterable<T> | Iterable<T>,
  limit: number,
  work: (item: T) => Promise<unknown>,
): Promise<void> {
  const running = new Set<Promise<unknown>>()
  for await (const item of items) {
    while (running.size >= limit) await Promise.race(running)
    const task: Promise<unknown> = work(item).finally(() => running.delete(task))
    running.add(task)
  }
  await Promise.all(running)
}

export interface Deferred<T = void> {
  readonly promise: Promise<T>
  readonly resolve: (value: T) => void
}

/** Like `Promise.withResolvers`, which Safari lacks before 17.4. */
export function createDeferred<T = void>(): Deferred<T> {
  let resolve!: (value: T) => void
  const promise = new Promise<T>((resolvePromise) => {
    resolve = resolvePromise
  })
  return { promise, resolve }
}
