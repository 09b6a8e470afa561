/**
 * Sends a device's waiting writes before its client closes. On a server, the next process sends what is left. But on a
 * device, the user may be signing out, and never return.
 */
import { forEachConcurrent } from '../async.ts'
import type { DeliveryContext } from '../delivery/context.ts'
import type { DeliveryRegistry } from '../delivery/delivery-registry.ts'
import { isLimitResponse } from '../delivery/failure-kinds.ts'
import { isRetriedAnyway } from '../delivery/network-pause.ts'
import { isDeliverable, isSettledByResponse } from '../model/entry/entry.ts'
import type { DeliverableEntry, JournalEntry } from '../model/entry/entry.ts'
import { updateUnsentRequest } from '../model/entry/transitions.ts'

/** How long a device's `close()` takes at most by default. Its user is waiting to sign out. */
export const DEVICE_CLOSE_MS = 3000

/**
 * Gives each write an attempt: first those that have not had a result yet, including a meter's open sum, and then those
 * that only wait for their backoff. The delivery still applies its own rules, such as `isOwed`.
 *
 * A failed attempt puts a write in doubt, while one that has had no effect can wait for its user. So after the first
 * failure, only writes that are already in doubt are sent.
 *
 * @throws {JournalUnavailableError} the journal could not be listed
 */
export async function flushWaiting(
  { billingApi, journal, throttle }: DeliveryContext,
  deliveries: DeliveryRegistry,
  deadlineAtMs: number,
): Promise<void> {
  const seenKeys = new Set<string>()
  /** The first write that is not in doubt. It tests the network and the server, and the others wait for its result. */
  let test: Promise<void> | undefined
  let hasFailed = false
  /** The device is offline or has no credentials, or the server has asked for less traffic. */
  let isStopped = false

  async function* list(isWanted: (entry: DeliverableEntry) => boolean): AsyncGenerator<JournalEntry> {
    for await (const entry of journal.listEntries(['pending', 'sending'])) {
      if (isStopped || journal.closing.aborted) return
      if (seenKeys.has(entry.key) || !isDeliverable(entry) || !isWanted(entry)) continue

      seenKeys.add(entry.key)
      if (billingApi.findDefinition(entry)) yield entry
    }
  }

  /** @returns whether the write has a result, or another tab holds its lease and sends it */
  const send = async (listed: JournalEntry, mayRefresh = true): Promise<boolean> => {
    const entry = await journal.change(listed, closeIfBatch)
    if (isStopped || !isDeliverable(entry)) return true

    const delivery = deliveries.getOrStart(entry)
    delivery.skipBackoff()
    const result = await delivery.join({ attempts: 1, deadlineAtMs, by: 'background' })

    const { entry: after, hasSent, lacksCredentials } = result
    const attempt = hasSent ? after.attempts.at(-1) : undefined
    isStopped ||= isLimitResponse(attempt) || lacksCredentials === true || !billingApi.connectivity.isOnline()

    // A token often expires while the device is offline. The next attempt lets `credentials` refresh it.
    if (mayRefresh && attempt?.why === 'unauthorized' && after.keyed) return await send(after, false)
    return isSettledByResponse(after) || after.claim !== null
  }

  const sendUnlessFailed = async (entry: JournalEntry): Promise<void> => {
    if (!hasFailed && !(await send(entry).catch(() => true))) hasFailed = true
  }
  const sendAfterTest = (entry: JournalEntry): Promise<void> => {
    const sending = test ? test.then(() => sendUnlessFailed(entry)) : sendUnlessFailed(entry)
    test ??= sending
    return sending
  }

  deliveries.pause.reset()
  // A write without a key is lost if it fails, so it does not test a server that has just failed.
  const untried = list((entry) => isUntried(entry) && (entry.keyed || !throttle.first.failure))
  await forEachConcurrent(untried, throttle.maxConcurrency, sendAfterTest)

  // No user signs out of a service worker. It closes its client after a pass, which has just made these retries.
  if ('ServiceWorkerGlobalScope' in globalThis) return

  const inBackoff = list((entry) => entry.keyed && entry.notBeforeMs <= journal.clock.nowMs())
  await forEachConcurrent(inBackoff, throttle.maxConcurrency, async (entry) => {
    await (isRetriedAnyway(entry) ? send(entry).catch(() => {}) : sendAfterTest(entry))
  })
}

function isUntried({ attempts }: JournalEntry): boolean {
  return attempts.every(({ result = 'not-sent' }) => result === 'not-sent')
}

/** Only a meter's open sum has a `notBeforeMs` before its first attempt. */
function closeIfBatch(entry: JournalEntry, nowMs: number): JournalEntry {
  return isDeliverable(entry) && entry.notBeforeMs > nowMs ? updateUnsentRequest(entry, entry, nowMs, nowMs) : entry
}
