/**
 * Sends a device's untried writes before its client closes. On a server, the next process sends what is left. But on a
 * device, the user may be signing out, and never return.
 */
import { forEachConcurrent } from '../async.ts'
import type { DeliveryContext } from '../delivery/context.ts'
import type { DeliveryRegistry } from '../delivery/delivery-registry.ts'
import { isDeliverable, isSettledByResponse } from '../model/entry/entry.ts'
import type { JournalEntry } from '../model/entry/entry.ts'
import { updateUnsentRequest } from '../model/entry/transitions.ts'

/** How long a device's `close()` takes at most by default. Its user is waiting to sign out. */
export const DEVICE_CLOSE_MS = 3000

/**
 * Gives each write one attempt that has not had a result yet, including a meter's open sum. It stops at the first
 * failure, because a failed attempt puts a write in doubt, while an untried one can wait for its user.
 *
 * @throws {JournalUnavailableError} the journal could not be listed
 */
export async function flushUntried(
  { billingApi, journal, throttle }: DeliveryContext,
  deliveries: DeliveryRegistry,
  deadlineAtMs: number,
): Promise<void> {
  let hasFailed = false

  async function* listUntried(): AsyncGenerator<JournalEntry> {
    for await (const entry of journal.listEntries(['pending', 'sending'])) {
      if (hasFailed) return

      // A write without a key is lost if it fails, so it does not test a server that has just failed.
      const isSafe = entry.keyed || !throttle.first.failure
      const isUntried = entry.attempts.every(({ result = 'not-sent' }) => result === 'not-sent')
      if (isSafe && isUntried && billingApi.findDefinition(entry)) yield entry
    }
  }

  const send = async (listed: JournalEntry): Promise<void> => {
    const entry = await journal.change(listed, closeIfBatch)
    if (hasFailed || !isDeliverable(entry)) return

    const { entry: after } = await deliveries.getOrStart(entry).join({ attempts: 1, deadlineAtMs, by: 'background' })
    // Another tab holds the lease, and sends it.
    hasFailed ||= !isSettledByResponse(after) && !after.claim
  }

  // The first write tests the network and the server, and the others wait for its result.
  let test: Promise<void> | undefined
  deliveries.pause.reset()
  await forEachConcurrent(listUntried(), throttle.maxConcurrency, (entry) => {
    const sending = (test ? test.then(() => send(entry)) : send(entry)).catch(() => {})
    test ??= sending
    return sending
  })
}

/** Only a meter's open sum has a `notBeforeMs` before its first attempt. */
function closeIfBatch(entry: JournalEntry, nowMs: number): JournalEntry {
  return isDeliverable(entry) && entry.notBeforeMs > nowMs ? updateUnsentRequest(entry, entry, nowMs, nowMs) : entry
}
