/** How long a call keeps retrying requests to Stripe. */
import { exponentialMs } from '../../core/backoff.ts'
import type { Journal } from '../../core/journal/journal.ts'
import { HOUR_MS } from '../../core/util/time.ts'
import { retryUntilDone } from '../../core/retry.ts'

/**
 * How long we rely on an idempotency key. Stripe keeps a key for at least 24 hours
 * (https://docs.stripe.com/api/idempotent_requests).
 */
export const KEY_WINDOW_MS: number = 23 * HOUR_MS

const MAX_PASSES = 16
const MAX_CALL_MS = 20_000
const FIRST_DELAY_MS = 250
const MAX_DELAY_MS = 1000

/** One pass over an order or a refund. `unclear`: Stripe gave no clear response, so wait and run another pass. */
export type Pass<T> = { readonly kind: 'done'; readonly value: T } | { readonly kind: 'unclear' }

/**
 * Repeats a pass until it is done, for about 20 seconds at most.
 *
 * @param pass gets a function that says whether the time is up
 */
export async function repeatUntilClear<T>(
  { clock, closing }: Journal,
  pass: (isTimeUp: () => boolean) => Promise<Pass<T>>,
): Promise<Pass<T>> {
  const endsAtMs = clock.monotonicMs() + MAX_CALL_MS
  const isTimeUp = (): boolean => clock.monotonicMs() >= endsAtMs || closing.aborted
  if (isTimeUp()) return { kind: 'unclear' }
  return await retryUntilDone(() => pass(isTimeUp), {
    retries: MAX_PASSES - 1,
    wait: (_, passes) => clock.sleep(exponentialMs(FIRST_DELAY_MS, passes - 1, MAX_DELAY_MS), closing),
    shouldRetry: () => !isTimeUp(),
  })
}
