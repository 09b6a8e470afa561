/** The short-lived clients with which `checkServer` sends its writes. */
import { createBillingClient, InvalidInputError, memoryJournal } from 'billonce'
import type { BillingClient, BillingClientOptions, Outcome } from 'billonce'

/** Enough to wait out the 409s of a request that takes several seconds. */
export const MAX_ATTEMPTS = 7

/** Creates a client with the user's options, and by default an empty journal. */
export function createCheckClient(
  client: BillingClientOptions,
  maxAttempts: number,
  overrides: Pick<BillingClientOptions, 'fetch' | 'journal'>,
): BillingClient {
  return createBillingClient({
    ...client,
    journal: memoryJournal(),
    // The writes are tests, so the user's application must not act on them.
    invoices: undefined,
    isOwed: undefined,
    onSettled: undefined,
    operationIds: 'local',
    retry: {
      ...client.retry,
      maxAttempts,
      baseDelayMs: 20,
      alsoStatuses: [429, ...(client.retry?.alsoStatuses ?? [])],
    },
    ...overrides,
  })
}

/** @throws {InvalidInputError} the user's function has not returned the outcome of this operation */
export function assertOwnOutcome(operationId: string, outcome: Outcome | undefined, field: string): void {
  if (outcome?.operationId?.includes(operationId)) return
  throw new InvalidInputError(field, `${field} must pass its second argument on to the call, and return the outcome.`)
}

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms))
}
