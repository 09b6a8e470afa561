/** Reads the stored 2xx responses of SDK requests, which do not always mean that a payment was made. */
import { parseReceived } from 'billonce/admin'
import type { JournalEntry, JsonObject } from 'billonce/extend'
import { adyenApi, dodoApi, paypalApi, squareApi } from 'billonce/fetch'

const APIS = [adyenApi({ baseUrl: '' }), dodoApi(), paypalApi(), squareApi()]

/**
 * The provider's decline code, if an entry is stored as `succeeded` although its response reports a decline. Version
 * 0.2.0 stores declines that way, and may still share the journal.
 */
export function readSdkDecline(entry: JournalEntry): string | undefined {
  if (entry.kind !== 'sdk') return undefined
  return APIS.find(({ name }) => entry.endpoint === `sdk:${name}`)?.readDecline?.(parseResponse(entry))
}

/** Adyen's `resultCode`, if the payment was not authorized yet when Adyen responded, such as `RedirectShopper`. */
export function readSdkProgress(entry: JournalEntry): string | undefined {
  if (entry.endpoint !== 'sdk:adyen') return undefined
  const { resultCode } = parseResponse(entry)
  return typeof resultCode === 'string' && /^(Pending|Received|\w+Shopper)$/.test(resultCode) ? resultCode : undefined
}

/** Empty if the entry has no stored JSON response. */
function parseResponse(entry: JournalEntry): JsonObject {
  if (entry.state !== 'succeeded') return {}
  const { redactedBody, httpBody = redactedBody } = entry.receipt.reply
  const json = typeof httpBody === 'string' ? parseReceived(httpBody) : undefined
  return typeof json === 'object' && json !== null ? (json as JsonObject) : {}
}
