/** The stream of `hold.track`, which reports costs as it goes and ends the hold with it. */
import { raceTimeout } from '../../core/async.ts'
import { ignorePromise } from '../../core/util/ignore-promise.ts'
import { retryDuringOutage } from './outage-retries.ts'

/** What the stream needs of its hold. */
interface TrackedHold {
  readonly report: (cost: number) => void
  /** Keeps the hold from timing out, until the returned function is called. */
  readonly keepAlive: () => () => void
  readonly settle: () => Promise<unknown>
  readonly close: () => Promise<unknown>
  readonly onError: (error: unknown) => void
}

/** How long the end of a hold is retried while the database is down, and how long the stream waits for that. */
const MAX_RETRY_MS = 60_000
const MAX_WAIT_MS = 10_000
const MAX_PAUSE_MS = 2000

export function trackStream<Chunk>(
  hold: TrackedHold,
  stream: ReadableStream<Chunk>,
  getCost: (chunk: Chunk) => number,
): ReadableStream<Chunk> {
  const { onError } = hold
  const reader = stream.getReader()
  let isBrokenOff = false
  let hasInvalidCost = false

  const breakOff = async (reason: unknown): Promise<void> => {
    isBrokenOff = true
    // Not awaited: canceling one branch of a teed stream resolves only when the other is canceled too.
    reader.cancel(reason).catch(() => {})
    await raceTimeout(endWithRetries(hold.close, onError), MAX_WAIT_MS)
  }

  const report = (cost: number): void => {
    try {
      hold.report(cost)
    } catch (error) {
      if (!hasInvalidCost) onError(error)
      hasInvalidCost = true
    }
  }

  const pull = async (controller: ReadableStreamDefaultController<Chunk>): Promise<void> => {
    try {
      // A silent source is still working, as in a long tool call. If the consumer stops reading, the hold times out.
      const stopKeepingAlive = hold.keepAlive()
      const next = await reader.read().finally(stopKeepingAlive)
      // A cancel ends the pending read as if the stream were complete.
      if (isBrokenOff) return
      if (!next.done) {
        report(ignorePromise(getCost(next.value), 'getCost') ?? Number.NaN)
        return controller.enqueue(next.value)
      }
    } catch (error) {
      await breakOff(error)
      throw error
    }

    // Settle before the stream ends, because a serverless host may freeze the process after the response.
    await raceTimeout(endWithRetries(hold.settle, onError), MAX_WAIT_MS)
    if (!isBrokenOff) controller.close()
  }

  // Without a buffer, only chunks that the consumer has asked for are billed.
  return new ReadableStream({ pull, cancel: breakOff }, { highWaterMark: 0 })
}

/** Reports the error with which it gives up, and also the first, because the process may be gone before the last. */
async function endWithRetries(end: () => Promise<unknown>, onError: TrackedHold['onError']): Promise<void> {
  let failures = 0
  const onFailedAttempt = ({ error }: { error: Error }): void => {
    failures += 1
    if (failures === 1) onError(error)
  }
  try {
    await retryDuringOutage(end, { maxRetryTime: MAX_RETRY_MS, maxTimeout: MAX_PAUSE_MS, unref: true, onFailedAttempt })
  } catch (error) {
    if (failures > 1) onError(error)
  }
}

/** Starts a timer that keeps no process alive, and returns a function that stops it. */
export function startBackgroundTimer(run: () => void, delayMs: number): () => void {
  const timer = setTimeout(run, delayMs)
  ;(timer as { unref?: () => void }).unref?.()
  return () => clearTimeout(timer)
}
