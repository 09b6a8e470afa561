/**
 * The events that a client emits. They are safe to log: they identify an entry by its key, and never contain a body,
 * credentials, an operation ID or a scope.
 */
import type { JournalFault, RevisionRefusal } from './errors.ts'
import type {
  AttemptResult,
  CanceledEntry,
  Contradiction,
  EntryState,
  HoldReason,
  PendingReason,
  SendingReason,
  UnknownReason,
} from './model/entry.ts'
import type { EvidenceSource, Finding } from './model/evidence.ts'
import type { EvidenceRefusal } from './model/judgement.ts'
import type { Progress, Rejection } from './model/verdict.ts'

/** The fields of every event about an entry. */
export interface AboutEntry {
  /** The idempotency key, which identifies the entry in logs and support requests. */
  readonly key: string
  readonly kind: string
  readonly revision: number
  /** The Unix time of the event, in milliseconds. */
  readonly atMs: number
  /** Milliseconds since the entry was created, or 0 if the clock was set back. */
  readonly ageMs: number
  /** Milliseconds until the key expires, and 0 afterwards. `null` if the key window has not started. */
  readonly headroomMs: number | null
}

/**
 * Why an entry is in its state: why it waits (pending, sending, unknown), its progress (accepted), the kind of
 * rejection (rejected), or the cause (canceled).
 */
export type StateReason =
  | PendingReason
  | SendingReason
  | UnknownReason
  | Progress
  | Rejection['kind']
  | CanceledEntry['by']

/** Every event, told apart by `type`. */
export type BillingEvent =
  /** A state change has been stored. `from` is absent for a new entry. */
  | (AboutEntry & {
      readonly type: 'state'
      readonly from?: EntryState
      readonly to: EntryState
      readonly reason?: StateReason
    })
  /**
   * A receipt with an unknown status was counted as a success. Add the status to the dialect's `statuses`. `word` is
   * the status, truncated to 40 characters.
   */
  | (AboutEntry & { readonly type: 'unknown-status'; readonly word: string })
  /** A call returned a stored outcome without sending anything. */
  | (AboutEntry & { readonly type: 'answered'; readonly state: EntryState })
  /**
   * A call threw because the operation is stored with different parameters. `fields` names the top-level fields that
   * differ (for a custom write, as its `readParams` names them). The other fields describe the stored entry.
   */
  | (AboutEntry & { readonly type: 'conflict'; readonly fields: readonly string[] })
  /**
   * The ID of a new entry has invisible characters, such as `U+200B`. A later call with the same ID minus these
   * characters counts as a different operation.
   */
  | (AboutEntry & { readonly type: 'hidden-characters'; readonly characters: readonly string[] })
  /**
   * The operation ID, subject or key of a new entry has a `part` that may stand for a missing value, such as `None` in
   * `seat:None:2026-12`. The ID may also be intended, so this is only a warning and the operation is still sent.
   */
  | (AboutEntry & { readonly type: 'suspicious-id'; readonly part: string })
  /** A call threw because its revision cannot be opened now. The other fields describe the entry that blocks it. */
  | (AboutEntry & { readonly type: 'revision-refused'; readonly reason: RevisionRefusal })
  /** An attempt has been stored, and its request is about to be sent. */
  | (AboutEntry & { readonly type: 'attempt-began'; readonly attempt: number; readonly windowEndsAtMs: number | null })
  /**
   * An attempt ended. Follows every `attempt-began`. The result `unrecorded` means that the response could not be
   * stored; a `storage-fault` event says why. `not-sent` means that the attempt was stopped before sending, or that no
   * connection opened (`why` is `network` or `timeout`).
   */
  | (AboutEntry & {
      readonly type: 'attempt-ended'
      readonly attempt: number
      readonly result: AttemptResult
      readonly why?: string
      readonly status?: number
      /** With `why: 'network'`: the runtime's error code, such as `ECONNREFUSED`; browsers give none. */
      readonly networkCode?: string
      /** The server marked its response as a replay of an earlier one. */
      readonly markedReplay?: true
      /** Measured by a monotonic clock. */
      readonly durationMs: number
    })
  /** Another attempt is planned, by the call or by background delivery. */
  | (AboutEntry & {
      readonly type: 'retry-scheduled'
      readonly by: 'call' | 'background'
      readonly nextAttemptAtMs: number
    })
  /**
   * A series of one or more attempts ended. `state` is the last state that this client knows. A pending or sending
   * entry now waits for background delivery, `resume()` or the next call.
   */
  | (AboutEntry & {
      readonly type: 'delivery-ended'
      readonly state: EntryState
      readonly reason?: StateReason
      /** Attempts that began in this delivery. */
      readonly attempts: number
    })
  /**
   * Sending is paused: the device is offline, there are no credentials, or another user is signed in. `hint` says why
   * the credentials were missing.
   */
  | (AboutEntry & { readonly type: 'held'; readonly reason: HoldReason; readonly hint?: string | undefined })
  /** Evidence was accepted. If it changed the state, a `state` event is emitted too. */
  | (AboutEntry & {
      readonly type: 'evidence'
      readonly source: EvidenceSource['source']
      readonly found: Finding['found']
    })
  /**
   * A lookup threw or returned an invalid result. `hint` says which; the error is left out because it may contain
   * secrets.
   */
  | (AboutEntry & { readonly type: 'look-up-failed'; readonly hint?: string | undefined })
  /** Evidence was rejected. */
  | (AboutEntry & { readonly type: 'evidence-refused'; readonly reason: EvidenceRefusal })
  /** A response or evidence contradicts a final state. This needs a manual decision. */
  | (AboutEntry & {
      readonly type: 'contradiction'
      readonly attempt: number | null
      readonly word: Contradiction['word']
    })
  /**
   * The journal failed. The step `record` means that a response could not be stored: the caller still gets the receipt,
   * and the request is resent later with the same key. The entry's fields are present if the step concerned one.
   */
  | (Partial<AboutEntry> & {
      readonly type: 'storage-fault'
      readonly step: 'read' | 'begin' | 'record' | 'list'
      readonly fault: JournalFault
      readonly atMs: number
    })
  /**
   * This client skips unsent entries that it cannot deliver, for example those of another scope. Emitted when their
   * number changes for one reason (`why`). `count` is the new total, or 0 once none are left.
   */
  | {
      readonly type: 'left-alone'
      readonly why: 'other-endpoint' | 'other-scope' | 'unknown-kind' | 'unreadable'
      readonly count: number
      readonly atMs: number
    }
  /**
   * `journaledFetch` sent a write without journaling it, so it is not protected. There is no entry, so `key` is empty.
   */
  | (AboutEntry & {
      readonly type: 'passed-through'
      readonly why: 'no-key' | 'made-up-key' | 'file' | 'delete' | 'other-address'
      readonly method: string
      /** The path without its query, and with `*` for each segment that is not a plain word: `/v1/invoices/*`. */
      readonly path: string
    })

export type Listener = (event: BillingEvent) => void

/** Calls all listeners. If one throws, the others are still called. */
export class Events {
  readonly #listeners = new Set<Listener>()

  subscribe(listener: Listener): () => void {
    // Wrap the listener, so that the set does not deduplicate it: subscribing twice means being called twice.
    const own: Listener = (event) => listener(event)
    this.#listeners.add(own)
    return () => this.#listeners.delete(own)
  }

  /** Whether there are no listeners, so that callers can skip building the event. */
  get isIdle(): boolean {
    return this.#listeners.size === 0
  }

  emit(event: BillingEvent): void {
    for (const listener of this.#listeners) callListener(listener, event)
  }
}

/** Calls a user's callback and ignores its errors, sync or async, because it must not break a payment. */
export function callListener<T>(observer: (about: T) => unknown, about: T): void {
  try {
    void Promise.resolve(observer(about)).catch(() => {})
  } catch {
    // Ignored.
  }
}
