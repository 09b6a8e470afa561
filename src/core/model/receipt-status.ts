/** Maps the status strings of payment APIs to what they mean for the operation. */
import type { Progress } from './verdict.ts'

/** What a status means: still in progress, ended without an effect, or applied. */
export type StatusMeaning = Progress | 'not-applied' | 'applied'

/** Maps a server's custom status strings to their meaning, such as `{ collecting: 'processing' }`. */
export type Statuses = Readonly<Record<string, 'succeeded' | 'failed' | Progress>>

/**
 * The statuses of Stripe, Square, Adyen, PayPal, GoCardless and Mollie (their API references, December 2026), in the
 * form that `normalizeStatus` returns.
 */
const FAILED = /^((fail|declin|cancell?|void|refus|reject|expir)ed|(customerapproval)?denied)$/
const NEEDS_CUSTOMER = /(^requiresaction|actionrequired|shopper)$/
const IN_PROGRESS = /^(processing|inprocess|error|(pending|requires).*)$/
const SUCCEEDED =
  /^((succeed|complet|captur|confirm|(partially)?refund)ed|success|complete|ok|paid(out)?|chargedback)?$/
/** For a charge, these statuses mean "not paid yet" at some providers. For other writes they may mean "done". */
const NOT_PAID_YET = /^(open|(creat|sav|approv|submitt|receiv|(partially)?authori[sz])ed)$/

/**
 * Interprets a receipt's status, ignoring case, spaces, `_` and `-`. A receipt without a status counts as applied.
 *
 * @param statuses custom statuses, which take precedence over the built-in ones
 * @returns `undefined` for an unknown status, which callers treat as applied
 */
export function interpretStatus(receipt: object, kind: string, statuses: Statuses = {}): StatusMeaning | undefined {
  const status: unknown = 'status' in receipt ? receipt.status : ''
  if (typeof status !== 'string') return 'applied'
  const customName = Object.keys(statuses).find((name) => normalizeStatus(name) === normalizeStatus(status))
  const normalized = normalizeStatus((customName !== undefined && statuses[customName]) || status)
  if (FAILED.test(normalized)) return 'not-applied'
  if (NEEDS_CUSTOMER.test(normalized)) return 'requires_action'
  if (IN_PROGRESS.test(normalized) || (kind === 'charge' && NOT_PAID_YET.test(normalized))) return 'processing'
  return SUCCEEDED.test(normalized) ? 'applied' : undefined
}

function normalizeStatus(status: string): string {
  return status.toLowerCase().replace(/[\s_-]+/g, '')
}
