/** Retries the end of a hold while the database is down, for `hold.track` and the AI middleware. */
import pRetry from 'p-retry'
import { JournalUnavailableError } from '../../core/errors.ts'

/** Options of p-retry. */
interface OutageRetries {
  readonly maxRetryTime: number
  readonly maxTimeout: number
  readonly unref: boolean
  readonly onFailedAttempt: (failure: { readonly error: Error }) => void
}

const FIRST_PAUSE_MS = 250
const OUTAGE_FAULTS = new Set(['unavailable', 'timeout', 'full'])

/**
 * Repeating `end` is safe, because a hold ends once.
 *
 * @throws the error of the last attempt
 */
export async function retryDuringOutage(end: () => Promise<unknown>, options: OutageRetries): Promise<void> {
  await pRetry(() => end(), {
    ...options,
    retries: Infinity,
    minTimeout: FIRST_PAUSE_MS,
    shouldRetry: ({ error }) => error instanceof JournalUnavailableError && OUTAGE_FAULTS.has(error.fault),
  })
}
