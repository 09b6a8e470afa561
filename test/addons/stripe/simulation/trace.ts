/**
 * What a shop and Stripe can observe of one order. The invariants read only this, never the journal.
 *
 * Many things happen in one virtual millisecond, so they are ordered by `tick`, a counter of observations.
 */

/** A call of the shop or a request of a page. `page` and `job` are tries: they bring a payment method. */
export interface Call {
  readonly kind: 'page' | 'job' | 'checkout' | 'poll' | 'find' | 'cancel' | 'refund' | 'webhook' | 'resume'
  /** The payment method of a try, or the ID of a refund. For `checkout`, the ID of its session once it has one. */
  subject: string | undefined
  /** The order's price and age when the call began. An order without `createdAt` has no age. */
  readonly price: number
  readonly orderAgeMs: number | undefined
  /** The name of the process. */
  readonly process: string
  readonly startTick: number
  /** When it returned or its process died; `Infinity` while it runs. */
  endTick: number
  /** The status of the answer, or `running`, `died`, `threw` or `unknown-order`. */
  status: string
  code?: string | undefined
  /** How many journal entries of other orders its process read meanwhile. */
  otherRows: number
}

/** A request that a process sent to Stripe. */
export interface SentRequest {
  readonly tick: number
  readonly atMs: number
  /** The name of the process. */
  readonly sender: string
  readonly key: string | null
  readonly kind: string
  /** The payment method of a create or confirm, or the ID of a refund. */
  readonly subject: string | undefined
  /** The HTTP status, if a response came. */
  status?: number
}

/** An event of one of the order's intents. A session that completes for free counts as an intent that has succeeded. */
export interface IntentEvent {
  readonly tick: number
  readonly atMs: number
  readonly intent: string
  readonly amount: number
  /** Without `payment_intent.`. */
  readonly type: string
  /** The payment method of the intent's last confirm, or the ID of its session. */
  readonly paymentMethod: string | undefined
  /** Whether it has billonce's metadata. A free session and the payment of a subscription have none to search by. */
  readonly isSearchable: boolean
}

export interface MadeRefund {
  readonly tick: number
  readonly id: string
  /** If Stripe answered 500 and made the refund later: the tick of that request. */
  readonly failedTick: number | undefined
}

export interface Callback {
  readonly tick: number
  readonly name: 'onPaid' | 'onFailed' | 'onExpired'
  /** The ID of the payment, the code of the failure, or the ID of the session. */
  readonly detail: string
  /** The sessions and intents that were payable or paid when `onExpired` ran. */
  readonly payable: readonly string[]
  /** Whether the process lived to write to the journal afterwards. If not, the callback may run again. */
  isMarked: boolean
}

/** The journal has lost what was written between the two ticks. */
export interface Loss {
  /** The tick of the restored backup; 0 if the journal is new. */
  readonly fromTick: number
  readonly tick: number
}

export class Trace {
  readonly calls: Call[] = []
  readonly requests: SentRequest[] = []
  readonly events: IntentEvent[] = []
  readonly refunds: MadeRefund[] = []
  readonly callbacks: Callback[] = []
  readonly losses: Loss[] = []
  /** Whether a backup has replaced the journal, and the shop has not called `restore`. */
  hasForgottenRestore = false
  /** Whether a journal that has been replaced went past a first key that can still take a payment. */
  hadUsableFirstKey = false
  /** Whether the shop's old code has begun a debit, which counts as an abandoned try. */
  hasOldDebit = false
  /** When the first session of a subscription was requested. */
  subscriptionTick = Infinity
  /** The ticks at which other customers filled a page of the list of sessions, unless the shop passes its customer. */
  readonly traffic: number[] = []
  /** Payments that failed after their session had closed: a debit, a voucher, or 3-D Secure after `expire`. */
  readonly failedSessions: { readonly tick: number; readonly id: string; readonly isExpired: boolean }[] = []
  /** Each time that several sessions or intents were payable or paid at once: their IDs. */
  readonly overlaps: (readonly string[])[] = []
  /** The refunds and disputes that `onReversed` got. */
  readonly reversals: { readonly id: string; readonly paymentId: string }[] = []
  /** What `onError` and the listeners of events got. */
  readonly logs: string[] = []
  /** The history as a person reads it. */
  readonly lines: string[] = []
  readonly #startMs = Date.now()
  #tick = 0

  /** Adds a line, and returns its tick. */
  note(line: string): number {
    this.lines.push(`${((Date.now() - this.#startMs) / 1000).toFixed(1).padStart(10)} s  ${line}`)
    return ++this.#tick
  }

  get charges(): readonly IntentEvent[] {
    return this.events.filter(({ type }) => type === 'succeeded')
  }

  /** Whether the journal had lost, by `byTick`, what was written at `tick`. */
  isLost(tick: number, byTick = Infinity): boolean {
    return this.losses.some((loss) => loss.fromTick < tick && tick <= loss.tick && loss.tick < byTick)
  }
}
