/** Whether a first attempt or a retry gets the next slot of background delivery. */
import type { Lane } from '../../delivery/failure-kinds.ts'
import type { QueueItem } from './send-queue.ts'

export interface LaneFacts {
  /** How long until each lane may begin an attempt; `Infinity` if it has no due entry or no free slot. */
  readonly firstWaitMs: number
  readonly retryWaitMs: number
  readonly lastLane: Lane
  readonly maxConcurrency: number
  readonly retriesInFlight: number
  readonly isFirstBackingOff: boolean
}

export function chooseLane(facts: LaneFacts): Lane | 'wait' {
  if (facts.firstWaitMs > 0) return facts.retryWaitMs > 0 ? 'wait' : 'retry'
  if (facts.retryWaitMs > 0) return 'first'

  // The lanes take turns. But a retry may hang, so while first attempts wait, retries get one slot, and not the only
  // one, unless they have to test a failing server.
  const mayRetryGoFirst = (facts.maxConcurrency > 1 && facts.retriesInFlight === 0) || facts.isFirstBackingOff
  return facts.lastLane === 'first' && mayRetryGoFirst ? 'retry' : 'first'
}

export function getLane({ attempts }: QueueItem): Lane {
  return attempts > 0 ? 'retry' : 'first'
}
