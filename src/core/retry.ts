/** A retry loop, run by p-retry, for code that waits on the injected clock. Other code uses p-retry's own backoff. */
import pRetry from 'p-retry'

type Unfinished<T> = Exclude<T, { readonly kind: 'done' }>

export interface RetryHooks<T> {
  /**
   * The maximum number of retries.
   *
   * @default Infinity
   */
  readonly retries?: number
  /** Runs after each unfinished attempt, including the last one. Attempts are numbered from 1. */
  readonly wait: (result: Unfinished<T>, attemptNumber: number) => Promise<void> | undefined
  /** Runs after the wait, and decides whether another attempt follows. If omitted, the loop always retries. */
  readonly shouldRetry?: (result: Unfinished<T>) => Promise<boolean> | boolean
}

/**
 * Thrown to make p-retry try again, since it retries only on errors. All attempts reuse this one instance, because
 * capturing a stack trace is slow.
 */
const UNFINISHED = /* @__PURE__ */ new Error('The attempt did not finish.')

/**
 * Repeats `attempt` until its result is of the kind `done`, the retries are used up, or `shouldRetry` returns `false`.
 *
 * @returns the result of the last attempt
 * @throws whatever `attempt` or a hook throws, unchanged and without a retry
 */
export async function retryUntilDone<T extends { readonly kind: string }>(
  attempt: () => Promise<T>,
  { retries = Infinity, wait, shouldRetry }: RetryHooks<T>,
): Promise<T> {
  let last!: Promise<T>
  try {
    await pRetry(
      async () => {
        last = attempt()
        if ((await last).kind !== 'done') throw UNFINISHED
      },
      {
        retries,
        // Disable p-retry's backoff, and sleep in the `wait` hook instead. p-retry's timer ignores our injected clock,
        // and cannot be cut short without ending the whole loop.
        minTimeout: 0,
        // If the attempt threw, `await last` throws the original value again, which ends the loop. p-retry itself would
        // replace a value that is not an `Error` with a `TypeError`.
        onFailedAttempt: async ({ attemptNumber }) => wait((await last) as Unfinished<T>, attemptNumber),
        shouldRetry: async () => shouldRetry?.((await last) as Unfinished<T>) ?? true,
      },
    )
  } catch (error) {
    if (error !== UNFINISHED) throw error
  }

  return last
}
