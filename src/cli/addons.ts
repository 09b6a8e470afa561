/**
 * What the add-ons contribute to the commands. No other file imports `stripe/`. The import is static, because
 * the commands must explain these entries without ever loading `billonce/stripe`.
 */
import type { JournalEntry } from 'billonce/extend'
import { findStripeTraits } from './stripe/traits.ts'
import type { EntryTraits } from './explain/traits.ts'

export type { StripeAlertReason as AddonAlertReason } from './stripe/alerts.ts'
export { addForceOptions, FORCE_HELP, forceCancel } from './stripe/cancel.ts'
export type { ForceFlags } from './stripe/cancel.ts'
export { addLiveOptions, fetchLiveTraits, LIVE_EXAMPLE } from './stripe/show.ts'
export type { LiveFlags } from './stripe/show.ts'
export { ORDER_KIND as NEVER_DELETED_KIND } from './stripe/order.ts'

/** An ordinary write has no traits. */
export function getTraits(entry: JournalEntry): EntryTraits {
  return findStripeTraits(entry) ?? {}
}
