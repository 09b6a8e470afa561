/** The messages between the panel and the example's server. A real shop has none of this. */

/** A fault that can be injected into the next payment. */
export type Fault = 'lose-response' | 'lose-create' | 'lose-confirm' | 'saved-error' | 'kill'

/** One row of the timeline: a request, a response, or a charge. */
export interface TimelineEvent {
  readonly atMs: number
  readonly title: string
  readonly isRequest?: boolean
  /** The request's idempotency key. */
  readonly key?: string | undefined
  /** Whether an earlier request had the same key. */
  readonly isRetry?: boolean
  readonly result: string
  readonly tone: 'calm' | 'good' | 'bad'
}

/** What the panel shows for one order. */
export interface PanelState {
  /** Faults that have not occurred yet. */
  readonly armed: readonly Fault[]
  /** How many times each webhook is sent. */
  readonly webhooks: number
  /** Oldest first. */
  readonly timeline: readonly TimelineEvent[]
  /** Absent with the real Stripe. */
  readonly stripe?: StripeSummary
}

/** What the fake Stripe has recorded for one order. */
export interface StripeSummary {
  readonly requests: number
  readonly intents: readonly { readonly id: string; readonly status: string }[]
  /** The amount of each charge, in cents. */
  readonly charges: readonly number[]
}

export type Command =
  | { readonly type: 'arm'; readonly fault: Fault; readonly isOn: boolean }
  | { readonly type: 'webhooks'; readonly times: number }
  /** Stripe forgets its idempotency keys, as it does after a day. */
  | { readonly type: 'next-day' }
  /** Ends a bank debit. */
  | { readonly type: 'settle'; readonly intent: string; readonly result: 'succeeded' | 'failed' }
