/**
 * Reads one row of a search. A route's `read` was written for new payments, but a list also has those that were later
 * refunded, disputed or held for review. `read` may take such a row for paid, or for declined.
 */
import { lacksMoney } from '../../model/response/receipt-status.ts'
import { isJsonObject } from '../../util/json.ts'
import type { JsonObject, JsonValue } from '../../util/json.ts'
import { FAILED_LOOK_UP } from '../dialect.ts'
import type { SearchRow } from '../dialect.ts'

type Finding = SearchRow['finding']

const STATUS_FIELD = /(stat(us|e)|^result|^outcome)$/i
const FAILED_STATUS = /declin|fail|reject|refus|denied|cancel|expired|error|void/i
const RETURNED_STATUS = /^(part\w+.|fully.)?(refunded|disputed|reversed|charged?.?back)$/i
/** A field that says how much of the money went back, or when. */
const RETURNED_FIELD = /refunded|disputed|reversed|charged_?back|^(refund|dispute|chargeback)(s|_?(amount|date))?$/i
/** A value of a field such as `refund_status`, other than "none". */
const REFUND_STATUS = /^(full|part|succe|complete|pending|process)/i

export function readRow(json: JsonValue, kind: string, read: (json: JsonValue) => Finding): Finding {
  const finding = read(json)
  if (!isJsonObject(json)) return finding

  // A payment that has failed may be voided or uncaptured too.
  const isVoided = Object.entries(json).some(([name, value]) => /voided/i.test(name) && isSet(value))
  const isUncollected = finding.found === 'applied' && (isVoided || lacksMoney(json, kind))
  if (kind === 'charge' && (isUncollected || wasReturned(json))) return { ...FAILED_LOOK_UP, lacksMoney: true }

  return finding.found === 'not-applied' && isOnlyUnknownStatus(json, read) ? FAILED_LOOK_UP : finding
}

/** Many APIs keep the status `paid` after a refund. */
function wasReturned(row: JsonObject): boolean {
  return Object.entries(row).some(([name, value]) => {
    if (!STATUS_FIELD.test(name) || typeof value !== 'string') return RETURNED_FIELD.test(name) && isSet(value)
    return RETURNED_STATUS.test(value) || (/refund/i.test(name) && REFUND_STATUS.test(value))
  })
}

/** `true`, an amount above 0, a date, or a list that has an item. */
function isSet(value: JsonValue): boolean {
  if (typeof value !== 'object') return /^(true$|[\d.]*[1-9])/.test(String(value))
  return Array.isArray(value) ? value.length > 0 : Object.values<JsonValue>(value ?? {}).some(isSet)
}

/**
 * Whether `read` rejects the row only because it rejects every status but "paid". A row that is `in_review` would then
 * count as failed, and its payment would be sent again. So give `read` a status that no API has.
 */
function isOnlyUnknownStatus(row: JsonObject, read: (json: JsonValue) => Finding): boolean {
  const statuses = Object.entries(row).filter(([name, value]) => STATUS_FIELD.test(name) && typeof value !== 'object')
  if (statuses.length === 0 || statuses.some(([, value]) => FAILED_STATUS.test(JSON.stringify(value)))) return false

  const madeUp = Object.fromEntries(statuses.map(([name]) => [name, 'unlisted']))
  return read({ ...row, ...madeUp }).found === 'not-applied'
}
