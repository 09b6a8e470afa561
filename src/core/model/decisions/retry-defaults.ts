/** The default timing of retries. The client and a checkout page's own retry loop (browser/checkout/try-delivery.ts) share it. */

export const DEFAULT_ATTEMPT_TIMEOUT_MS = 30_000
export const DEFAULT_DEADLINE_MS = 60_000
export const DEFAULT_BASE_DELAY_MS = 500

/** Requests to the app's own backend retry often: a customer is waiting, and the backend may be up again in seconds. */
export const MAX_BACKEND_DELAY_MS = 3000
export const MAX_BACKEND_ATTEMPTS = 50

/** Added to each lease, so that a hidden tab keeps its lease although browsers delay its timers by up to a minute. */
export const LEASE_SLACK_MS = 60_000
