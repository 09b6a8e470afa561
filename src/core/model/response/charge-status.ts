/**
 * Decides whether a charge is paid when the lists in receipt-status.ts find nothing against it. Servers have too many
 * statuses, in too many fields, for any list. So `statuses: { '*': … }` lets the server's owner decide, and the default
 * is a guess. A guess holds a charge at most, and never rejects it, because a rejection allows a second charge.
 */
import { findCustomName, interpretStatus, isUnpaidCharge, normalizeStatus } from './receipt-status.ts'
import type { Statuses, StatusMeaning } from './receipt-status.ts'
import type { Receipt } from './verdict.ts'

type ReceiptBody = Pick<Receipt, 'reply' | 'status'>

/** A top-level field of a receipt, with the server's spelling of its name. */
export interface StatusField {
  readonly name: string
  readonly value: string
}

export type StatusReading =
  /** `field` is set if a field other than `status` may have decided. */
  | { readonly isKnown: true; readonly meaning: StatusMeaning; readonly field?: StatusField }
  /** No list and no name in `statuses` has the value, so `'*'` or a guess has decided. */
  | { readonly isKnown: false; readonly meaning: 'applied' | 'processing'; readonly field: StatusField }

/** For a dialect whose statuses billonce already knows, so that no guess may change its results. */
export const WITHOUT_GUESSES: Statuses = { '*': 'succeeded' }

// All names and values below are in the form that `normalizeStatus` returns. The lists are frozen: they do not carry over
// to further servers, for which the manual advises `read`.

const STATUS_FIELD = /^(payment|transaction|charge|trade)?(status|state)$/
const PLAIN_FIELD = /^(status|state)$/

/** These mean paid, in addition to the successes of every kind of write. */
const PAID_VALUES = [
  'true',
  '200',
  '201',
  'done',
  'successful',
  'charged',
  'fullycharged',
  'settled',
  'settlement',
  'paymentsettled',
  'paymentsettlement',
  'shipped',
  'delivered',
]

/** Add nothing here: a new stem can hold the paid charges of a program that works. */
const UNPAID_STEMS = {
  running: /wait|pending|progress|processing|paying|init|queue/,
  lacksAStep: /hold|auth|requir|need|due|draft|incomplete/,
  failed: /fail|error|declin|deny|deni|reject|refus|invalid/,
  ended: /cancel|void|expir|abort|revok|timeout/,
  negated: /^false$|^(un|not)(pa|charg|captur|clear|confirm|resolv|known)/,
}

/** These contain such a stem, but can describe a paid charge, as `awaiting_shipment` does. */
const MAY_BE_PAID = {
  fulfillment: /ship|deliver|fulfil|pickup/,
  reversal: /refund|disput|chargeback/,
  message: /mail|notif|webhook|receipt/,
  failedCancel: /(void|cancel|cancell?ation)(fail|declin|reject|error)|failed(to)?(void|cancel)/,
  payout: /(pending|awaiting)(final)?settlement|settlementpending|payout/,
  nothingWrong: /^(nothing|no(?!t)).*required|notrequired|noerror/,
  captured: /^(paid|captured)|auth(ori[sz]ed?)?(and)?capture(?!fail|declin)/,
}

const PAID = { isKnown: true, meaning: 'applied' } as const

/** Reads what a receipt says about its write. Only a charge can have a status that is not known. */
export function readReceiptStatus(receipt: ReceiptBody, kind: string, statuses: Statuses = {}): StatusReading {
  const meaning = interpretStatus(receipt, kind, statuses) ?? 'applied'
  // Callers have their own rules for `paid: false` without a status.
  const isDecided = kind !== 'charge' || meaning !== 'applied' || isUnpaidCharge(receipt, kind, statuses)
  if (isDecided) return { isKnown: true, meaning }

  const isMapped = findCustomMeaning(receipt.status ?? '', statuses) !== undefined
  const reading = isMapped ? PAID : readChargeStatus(receipt, statuses)

  const conflictingField =
    holdsOthers(statuses) && reading.meaning === 'applied' && findConflictingField(receipt, statuses)
  return conflictingField ? { isKnown: false, meaning: 'processing', field: conflictingField } : reading
}

/** Whether `'*'` is set to hold unknown statuses, but this charge has none, and so counts as paid. */
export function isPaidWithoutStatus(receipt: ReceiptBody, kind: string, statuses: Statuses): boolean {
  const expectsStatus = kind === 'charge' && holdsOthers(statuses) && findCustomName('', statuses) === undefined
  return expectsStatus && typeof receipt.reply['paid'] !== 'boolean' && listStatusFields(receipt).length === 0
}

function holdsOthers(statuses: Statuses): boolean {
  return (findCustomMeaning('*', statuses) ?? 'applied') !== 'applied'
}

/** The fields that may hold a charge's status, in the order in which they count. */
export function listStatusFields({ reply, status }: ReceiptBody): StatusField[] {
  const strings: StatusField[] = status ? [{ name: 'status', value: status }] : []
  const paymentFields: StatusField[] = []
  const others: StatusField[] = []
  const states: StatusField[] = []

  for (const [name, value] of Object.entries(reply)) {
    const isScalar = typeof value !== 'object' && value !== ''
    if (!isScalar || !STATUS_FIELD.test(normalizeStatus(name)) || (name === 'status' && status)) continue

    const field = { name, value: String(value) }
    if (isPaymentField(field)) paymentFields.push(field)
    else if (normalizeStatus(name) === 'state') states.push(field)
    else if (typeof value === 'string') strings.push(field)
    else others.push(field)
  }

  return [...strings, ...paymentFields, ...others, ...states]
}

/** Names a field for a log. Free text is left out, because it can name a customer or a card. */
export function describeStatusField({ name, value }: StatusField): string {
  const isCode = /^(-?\d{1,5}|[\p{L}\d_.-]+( \p{L}+)?)$/u.test(value) && !/\D\d{4}|\d{4}\D|\d{6}/.test(value)
  const shortName = name.replace(/\s/g, '').slice(0, 40)
  return isCode && value.length <= 40 ? `${shortName} "${value}"` : `free text in ${shortName}`
}

function readChargeStatus(receipt: ReceiptBody, statuses: Statuses): StatusReading {
  const fields = listStatusFields(receipt)
  const saysPaid = receipt.reply['paid'] === true || fields.some(({ value }) => normalizeStatus(value) === 'paid')

  // An envelope can say `status: 'ok'` beside a failed payment. Beside "paid", the failure may be an earlier attempt's.
  const saysFailed = (value: string): boolean =>
    isFailed(value) || (!saysPaid && findCustomMeaning(value, statuses) === 'not-applied')
  const field =
    fields.find(({ name, value }) => normalizeStatus(name).startsWith('payment') && saysFailed(value)) ?? fields[0]
  if (!field) return PAID

  const customMeaning = findCustomMeaning(field.value, statuses)
  if (customMeaning) return { isKnown: true, meaning: customMeaning, field }

  if (saysPaid || isPaid(field.value)) return PAID

  // `'*': 'failed'` only holds the charge too, because the value may mean paid.
  const otherMeaning = findCustomMeaning('*', statuses)
  if (otherMeaning === 'applied') return PAID

  const isHeld = otherMeaning !== undefined || isFailed(field.value) || isLikelyUnpaid(field.value)
  return { isKnown: false, meaning: isHeld ? 'processing' : 'applied', field }
}

/** Finds a field that speaks against a status that means paid. */
function findConflictingField(receipt: ReceiptBody, statuses: Statuses): StatusField | undefined {
  if (receipt.reply['paid'] === false) return { name: 'paid', value: 'false' }

  return listStatusFields(receipt)
    .filter(isPaymentField)
    .find(({ value }) => {
      const customMeaning = findCustomMeaning(value, statuses)
      return customMeaning ? customMeaning !== 'applied' : !isPaid(value)
    })
}

function findCustomMeaning(status: string, statuses: Statuses): StatusMeaning | undefined {
  return findCustomName(status, statuses) === undefined ? undefined : interpretStatus({ status }, 'charge', statuses)
}

export function isPaymentField({ name }: StatusField): boolean {
  return !PLAIN_FIELD.test(normalizeStatus(name))
}

function isPaid(status: string): boolean {
  return interpretStatus({ status }, 'charge') === 'applied' || PAID_VALUES.includes(normalizeStatus(status))
}

function isFailed(status: string): boolean {
  return interpretStatus({ status }, 'charge') === 'not-applied'
}

function isLikelyUnpaid(status: string): boolean {
  const matches = (pattern: RegExp): boolean => pattern.test(normalizeStatus(status))
  return Object.values(UNPAID_STEMS).some(matches) && !Object.values(MAY_BE_PAID).some(matches)
}
