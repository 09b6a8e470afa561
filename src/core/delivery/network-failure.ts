/** Reads network failures from the journal, so that a restarted app, another tab and the service worker know of them too. */
import type { Journal } from '../journal/journal.ts'
import type { Attempt } from '../model/entry.ts'
import { isNetworkFailure } from '../receiver/network-guard.ts'

/**
 * The latest network failure since `sinceMs`, among the last attempts of the entries that may have had an effect.
 *
 * @throws {JournalUnavailableError} the journal could not be listed
 */
export async function findNetworkFailure(journal: Journal, sinceMs: number): Promise<Attempt | undefined> {
  let failure: Attempt | undefined
  for await (const entry of journal.listEntries(['sending', 'unknown'])) {
    // An attempt without a result is a failure only if its process has ended, as when an app is closed while it hangs.
    const isInFlight = entry.claim?.owner === journal.owner || (await journal.isHeldByOther(entry))
    const last = entry.attempts.findLast(({ result }) => (result ? result !== 'not-sent' : !isInFlight))
    const atMs = last?.endedAtMs ?? last?.beganAtMs ?? 0
    if (last && atMs >= sinceMs && isNetworkFailure(last)) {
      failure = last
      sinceMs = atMs
    }
  }
  return failure
}
