/** What has become of an operation. */
export interface End {
  /** The effects at the API. */
  readonly billed: readonly string[]
  /** The callbacks of `invoices` that have run. */
  readonly calls: readonly string[]
  readonly alerts: readonly string[]
}

/** An invoice is paid and shipped. */
export const PAID = { billed: ['old 5000'], calls: ['paid'] }
/** Usage is billed. */
export const COUNTED = { billed: ['exports 3'] }
/** A proof has ended the write, and support can bill it in another way. */
export const UNBILLED = { alerts: ['rejected not-applied'] }
/** The search has settled nothing. */
export const UNKNOWN = { alerts: ['unknown window-over'] }
export const BILLED_BUT_UNKNOWN = { ...UNKNOWN, billed: ['old 5000'] }
