/**
 * Reads network failures from the journal, so that a restarted app, another tab and the service worker know of them
 * too.
 */
import type { Journal } from '../journal/journal.ts'
import type { Attempt } from '../model/entry.ts'
import { isNetworkFailure } from '../receiver/network-guard.ts'

/**
 * Finds the latest attempt since `sinceMs` that ended in a network failure. Only the last attempt of each `sending` or
 * `unknown` entry is checked.
 *
 * @throws {JournalUnavailableError} the journal could not be listed
 */
export async function findNetworkFailure(journal: Journal, sinceMs: number): Promise<Attempt | undefined> {
  let failure: Attempt | undefined
  for await (const entry of journal.listEntries(['sending', 'unknown'])) {
    // An attempt without a result may still be in flight. Count it as a failure only if the process that made it has
    // ended, for example because the app was closed while the request hung.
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
