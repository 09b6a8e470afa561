/**
 * What the add-ons contribute to the commands. No other file of cli/ imports an add-on. The import is static, because
 * the commands must explain these entries without ever loading `billonce/stripe`.
 */
import type { JournalEntry } from 'billonce/extend'
import { findStripeTraits } from '../addons/stripe/cli/traits.ts'
import type { EntryTraits } from './explain/traits.ts'

export type { StripeAlertReason as AddonAlertReason } from '../addons/stripe/cli/alerts.ts'
export { addForceOptions, FORCE_HELP, forceCancel } from '../addons/stripe/cli/cancel.ts'
export type { ForceFlags } from '../addons/stripe/cli/cancel.ts'
export { addLiveOptions, fetchLiveTraits, LIVE_EXAMPLE } from '../addons/stripe/cli/show.ts'
export type { LiveFlags } from '../addons/stripe/cli/show.ts'
export { ORDER_KIND as NEVER_DELETED_KIND } from '../addons/stripe/entry.ts'

/** An ordinary write has no traits. */
export function getTraits(entry: JournalEntry): EntryTraits {
  return findStripeTraits(entry) ?? {}
}
