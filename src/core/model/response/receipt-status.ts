/** Maps the status strings of payment APIs to what they mean for the operation. */
import { isJsonObject } from '../../util/json.ts'
import type { JsonObject } from '../../util/json.ts'
import type { Progress, Receipt } from './verdict.ts'

/** What a status means: still in progress, ended without an effect, or applied. */
export type StatusMeaning = Progress | 'not-applied' | 'applied'

/**
 * Maps a server's custom status strings to their meaning, such as `{ collecting: 'processing' }`. `''` stands for a
 * missing status, and `'*'` for every status of a charge that neither this map nor billonce knows.
 */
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
 * How other servers plainly say no. What has failed must be the write itself: after `refund_failed` or `email_failed`,
 * the customer has paid.
 */
const WRITE_FAILED =
  /^(auth|authentication|authori[sz]ation|billing|capture|card|charge|checkout|credits?|debit|gateway|issuer|order|payment|processor|purchase|request|sale|transaction|usage)?(fail|failed|failure|declined?|denied|refused|rejected|unsuccessful)(by.+)?$/
const CANNOT_PAY =
  /^(insufficient.*|notenough.+|(no|outof)(balance|credits?|funds)|(balance|credits?|funds)insufficient|(card|payment)error|(expired|invalid)card|cardexpired|donothonou?r|paymentrequired)$/
/** These say no only to a charge. Recorded usage can be `unpaid`, and a custom write can be meant to cancel a payment. */
const CHARGE_FAILED = /^((un|not)paid|blocked|(charge|payment|transaction)(cancell?|expir|void)ed)$/

/**
 * Interprets a receipt's status, ignoring case, spaces, `_` and `-`. A receipt without a status counts as applied,
 * unless it has `success: false` or `ok: false`.
 *
 * @param statuses custom statuses, which take precedence over the built-in ones
 * @returns `undefined` for an unknown status. charge-status.ts decides what that means
 */
export function interpretStatus(receipt: object, kind: string, statuses: Statuses = {}): StatusMeaning | undefined {
  const status = readStatus(receipt)
  const customName = findCustomName(status, statuses)
  const normalized = normalizeStatus((customName !== undefined && statuses[customName]) || status)
  if ([FAILED, WRITE_FAILED, CANNOT_PAY].some((pattern) => pattern.test(normalized))) return 'not-applied'
  if (kind === 'charge' && CHARGE_FAILED.test(normalized)) return 'not-applied'
  if (NEEDS_CUSTOMER.test(normalized)) return 'requires_action'
  if (IN_PROGRESS.test(normalized) || (kind === 'charge' && NOT_PAID_YET.test(normalized))) return 'processing'
  // Checked last, because servers also send `success: false` for a payment that can still succeed. A custom
  // status overrides the flag, except for `''`: a missing status says nothing against it.
  if (!customName && findFailureFlag(receipt)) return 'not-applied'
  return SUCCEEDED.test(normalized) ? 'applied' : undefined
}

/** The name of the field with which the body of a receipt says no. */
export function findFailureFlag(receipt: object): string | undefined {
  const body = 'reply' in receipt ? receipt.reply : undefined
  return ['success', 'ok'].find((name) => isJsonObject(body) && body[name] === false)
}

/** Whether the receipt of a charge has `paid: false` and no status. The custom status `''` overrides that. */
export function isUnpaidCharge(receipt: Pick<Receipt, 'reply'>, kind: string, statuses: Statuses = {}): boolean {
  const hasStatus = readStatus(receipt) !== '' || readStatus(receipt.reply) !== ''
  return (
    kind === 'charge' && receipt.reply['paid'] === false && !hasStatus && findCustomName('', statuses) === undefined
  )
}

/** Whether a body, which need not be a receipt, plainly says that the write was not applied. */
export function isPlainNo(body: JsonObject, kind: string, statuses: Statuses = {}): boolean {
  const receipt = { status: body['status'], reply: body }
  if (!findFailureFlag(receipt)) return isUnpaidCharge(receipt, kind, statuses)
  // In a receipt, `error` is Adyen's status of a payment that may still succeed. Beside `success: false` it is a no.
  const defaults = { error: 'failed', in_progress: 'processing' } as const
  // Spread twice, so that `statuses` wins both for identical names and for names that differ in case.
  return interpretStatus(receipt, kind, { ...statuses, ...defaults, ...statuses }) === 'not-applied'
}

export function isProgress(meaning: StatusMeaning | undefined): meaning is Progress {
  return meaning === 'processing' || meaning === 'requires_action'
}

function readStatus(receipt: object): string {
  return 'status' in receipt && typeof receipt.status === 'string' ? receipt.status : ''
}

export function findCustomName(status: string, statuses: Statuses): string | undefined {
  return Object.keys(statuses).find(
    (name) => statuses[name] !== undefined && normalizeStatus(name) === normalizeStatus(status),
  )
}

/** Removes case and separators. A minus sign stays, because `-1` is often the opposite of `1`. */
export function normalizeStatus(status: string): string {
  return status.toLowerCase().replace(/(?!^-\d)[\s_-]/g, '')
}
