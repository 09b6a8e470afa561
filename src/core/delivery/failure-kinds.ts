/**
 * The kinds of failed attempts, and what each does to background delivery. docs/failures.md has the same table for users.
 * throttle.ts applies it to the scope, and retry-schedule.ts to the write that failed.
 */
import type { Attempt } from '../model/entry.ts'
import { MINUTE_MS } from '../model/time.ts'

/** First attempts and retries are throttled separately, so that writes that keep failing delay only each other. */
export type Lane = 'first' | 'retry'

export type FailedAttempt = Pick<Attempt, 'beganAtMs' | 'status' | 'why'>

export type FailureKind = 'error' | 'rate-limited' | 'overloaded' | 'timeout' | 'unreachable' | 'held'

/**
 * A lane backs off after this many strikes without a success. If a fifth of all writes get an `error`, that happens once
 * in two million writes.
 */
export const MAX_STRIKES = 9

interface FailureRule {
  readonly strikes: number
  /** The lanes that get the strikes when a first attempt fails. */
  readonly first: readonly Lane[]
  /** The lanes that get the strikes when a retry fails. */
  readonly retry: readonly Lane[]
}

export const FAILURE_RULES: Readonly<Record<FailureKind, FailureRule>> = {
  // A status that one bad write can get from a server that takes all others, such as 500.
  error: { strikes: 1, first: ['first'], retry: ['retry'] },
  // A 429 while other writes succeed. Instead of backing off, the lane adapts its rate to the limit.
  'rate-limited': { strikes: 0, first: [], retry: [] },
  // A 503, or a 429 while no write succeeds: the server asks for less traffic.
  overloaded: { strikes: 3, first: ['first', 'retry'], retry: ['first', 'retry'] },
  // A timeout while other writes succeed, as when one customer's row is locked.
  timeout: { strikes: 3, first: [], retry: ['retry'] },
  // No response, or one that is about the network or the credentials.
  unreachable: { strikes: 3, first: ['first', 'retry'], retry: ['retry'] },
  // Not sent, because of network-pause.ts. The strikes pace its checks, and must not delay the retries that end it.
  held: { strikes: 3, first: ['first'], retry: [] },
}

/** @param succeededAtMs when the server last took a write, in wall time */
export function classifyFailure(
  { beganAtMs, status = 0, why }: FailedAttempt,
  succeededAtMs: number = -Infinity,
): FailureKind {
  // A limit of requests per minute rejects everything for up to that long.
  const hasRecentSuccess = beganAtMs < succeededAtMs + MINUTE_MS
  if (why === 'held') return 'held'
  if (why === 'timeout' && hasRecentSuccess) return 'timeout'
  if (status === 429 && hasRecentSuccess) return 'rate-limited'
  if (status === 429 || status === 503) return 'overloaded'
  return status < 400 || [401, 407, 408, 511].includes(status) ? 'unreachable' : 'error'
}
