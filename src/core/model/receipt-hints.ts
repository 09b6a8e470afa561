/** Explains why a receipt did not count as a success. Hints end up in logs, so they name fields and never their values. */
import type { JournalEntry } from './entry.ts'
import { matchesRequest } from './receipt.ts'
import { findFailureFlag } from './receipt-status.ts'
import type { JsonObject } from './json.ts'
import type { Receipt } from './verdict.ts'

/** The fields in which a receipt differs from the request. */
export function findMismatches(expected: JsonObject, receipt: Receipt): string[] {
  return Object.entries(expected).flatMap(([name, value]) => (matchesRequest({ [name]: value }, receipt) ? [] : name))
}

/** Why the receipt left the entry `accepted` or `unknown`. Returns `undefined` for any other entry. */
export function explainReceipt(entry: JournalEntry): string | undefined {
  if ((entry.state !== 'accepted' && entry.state !== 'unknown') || !entry.receipt) return undefined
  const unread = entry.attempts.find(({ result, why }) => result === 'receipt-differs' && why === 'not-a-receipt')
  if (unread && entry.state === 'unknown') {
    const cause =
      entry.dialect.name === 'standard'
        ? `${unread.bodyFault === 'no-id' ? 'has no id' : 'is not a receipt'}. If your server has its own format, describe it with apiDialect`
        : 'was not understood. Let read in your apiDialect return a result for it, without throwing'
    return `The response (${unread.status}) ${cause}. This write is not sent again: check your database, and record evidence.`
  }
  const fields = findMismatches(entry.expected, entry.receipt)
  if (fields.length > 0) return `The receipt differs from the request in ${fields.join(', ')}.`
  const flag = entry.state === 'unknown' && findFailureFlag(entry.receipt)
  if (flag) return `The receipt has ${flag}: false.`
  // The status comes from the server: keep it short and on one line.
  const status = typeof entry.receipt.status === 'string' && entry.receipt.status.slice(0, 40).replace(/\p{C}/gu, ' ')
  return status ? `The receipt has the status "${status}".` : undefined
}
