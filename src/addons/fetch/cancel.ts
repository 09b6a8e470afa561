/** Sends a request that cancels an earlier write and identifies it by its idempotency key, as Square's does. */
import type { ClientInternals } from '../../core/client/internals.ts'
import { applyEvidence } from '../../core/feature-api.ts'
import { BillingError } from '../../core/errors.ts'
import { isDeliverable, isWindowOver } from '../../core/model/entry/entry.ts'
import { advance } from '../../core/model/entry/transitions.ts'
import type { EntryEvent } from '../../core/model/entry/entry-event.ts'
import { parseReceived } from '../../core/util/parse-json.ts'
import { isJsonObject } from '../../core/util/json.ts'

/**
 * Stops retrying the write with this key, and only then sends the cancel request. If the cancel request went first, a
 * crash between the two steps would let `resume()` make the payment that was just canceled.
 *
 * @param writePath the path of the writes that the request can cancel
 * @param send sends the SDK's request unchanged
 * @throws {BillingError} the journal failed, and nothing was sent
 */
export async function sendCancel(
  parts: ClientInternals,
  key: string,
  writePath: string,
  send: () => Promise<Response>,
): Promise<Response> {
  const { journal } = parts
  const found = await journal.get(key)
  if (found?.scope !== journal.endpointScope.scope || found.request.path !== writePath) return await send()
  const entry = await journal.change(found, (current, nowMs) => {
    const event: EntryEvent =
      current.state === 'pending' ? { kind: 'canceled', by: 'caller' } : { kind: 'ended', reason: 'superseded' }
    return isDeliverable(current) ? advance(current, event, nowMs) : current
  })
  const atMs = journal.clock.nowMs()
  const response = await send()

  // The provider also reports a successful cancel for a key that it has forgotten. So record the write as canceled only
  // if its key had not expired yet.
  const isStopped = entry.state === 'unknown' && entry.reason === 'superseded' && !isWindowOver(entry, atMs)
  if (!isStopped || !response.ok) return response
  if (!isJsonObject(parseReceived(await response.clone().text()))) return response

  const rejection = { kind: 'not-applied', code: 'canceled', status: response.status, behindKey: true } as const
  try {
    await applyEvidence(parts, entry, { source: 'look-up', found: 'not-applied', rejection, atMs })
  } catch (error) {
    // Recording the cancel failed: an attempt may still reach the provider after it, or the journal is down. Leave the
    // entry `unknown`.
    if (!(error instanceof BillingError)) throw error
  }
  return response
}
