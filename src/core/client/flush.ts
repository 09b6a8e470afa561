/**
 * Sends a device's waiting writes before its client closes. On a server, the next process sends what is left. But on a
 * device, the user may be signing out, and never return.
 */
import { forEachConcurrent } from '../async.ts'
import type { DeliveryContext } from '../delivery/context.ts'
import type { DeliveryRegistry } from '../delivery/delivery-registry.ts'
import { isLimitResponse } from '../delivery/failure-kinds.ts'
import { isRetriedAnyway } from '../delivery/network-pause.ts'
import { isDeliverable, isLeasedByOther, isSettledByResponse } from '../model/entry/entry.ts'
import type { DeliverableEntry, JournalEntry } from '../model/entry/entry.ts'
import { advance, updateUnsentRequest } from '../model/entry/transitions.ts'

/** How long a device's `close()` takes at most by default. Its user is waiting to sign out. */
export const DEVICE_CLOSE_MS = 3000
/** How often `close()` checks for the result of another client's request. */
const POLL_MS = 50

/** What a write has shown about the network and the server. With `leased`, it has shown nothing. */
type SendResult = 'passed' | 'failed' | 'leased'

/**
 * Gives each write an attempt: first those that have not had a result yet, including a meter's open sum, and then those
 * that only wait for their backoff. The delivery still applies its own rules, such as `isOwed`.
 *
 * A failed attempt puts a write in doubt, while one that has had no effect can wait for its user. So after the first
 * failure, only writes that are already in doubt are sent.
 *
 * Writes that another tab or the service worker has in flight come last, so that a slow one holds up no other. If such
 * a request fails, this client resends the write, because the other client's next retry may come after the sign-out.
 * It also resends a write whose request it had in flight itself.
 *
 * @throws {JournalUnavailableError} the journal could not be listed
 */
export async function flushWaiting(
  { billingApi, journal, throttle }: DeliveryContext,
  deliveries: DeliveryRegistry,
  deadlineAtMs: number,
): Promise<void> {
  const { clock } = journal
  const seenKeys = new Set<string>()
  /** The writes that had a request in flight when their turn came. */
  const inFlight: JournalEntry[] = []
  /** Set while a write that is not in doubt tests the network and the server. The others wait for its result. */
  let test: Promise<void> | undefined
  let hasPassed = false
  let hasFailed = false
  /** The device is offline or has no credentials, or the server has asked for less traffic. */
  let isStopped = false

  async function* list(
    isWanted: (entry: DeliverableEntry) => boolean | Promise<boolean>,
  ): AsyncGenerator<JournalEntry> {
    for await (const entry of journal.listEntries(['pending', 'sending'])) {
      if (isStopped || journal.closing.aborted) return
      if (!seenKeys.has(entry.key)) deliveries.order.groups.observe(entry)
      if (seenKeys.has(entry.key) || !isDeliverable(entry) || !(await isWanted(entry))) continue

      seenKeys.add(entry.key)
      if (billingApi.findDefinition(entry)) yield entry
    }
  }

  const send = async (listed: JournalEntry, mayRefresh = true): Promise<SendResult> => {
    const entry = await journal.change(listed, closeIfBatch)
    if (isStopped || !isDeliverable(entry)) return 'passed'

    const delivery = deliveries.getOrStart(entry)
    delivery.skipBackoff()
    const result = await delivery.join({ attempts: 1, deadlineAtMs, by: 'background' })

    const { entry: after, hasSent, isLeased, lacksCredentials } = result
    // The delivery counts a request that this client had in flight as no attempt of the flush.
    const wasInFlight = !hasSent && entry.claim?.owner === journal.owner && entry.attempts.at(-1)?.result === undefined
    const attempt = hasSent || wasInFlight ? after.attempts.at(-1) : undefined
    isStopped ||= isLimitResponse(attempt) || lacksCredentials === true || !billingApi.connectivity.isOnline()

    // A token often expires while the device is offline. The next attempt lets `credentials` refresh it.
    if (mayRefresh && attempt?.why === 'unauthorized' && after.keyed) return await send(after, false)
    if (isSettledByResponse(after)) return 'passed'

    if (isLeased || (wasInFlight && after.claim === null)) inFlight.push(after)
    return isLeased || after.claim !== null ? 'leased' : 'failed'
  }

  const sendAndRecord = async (entry: JournalEntry): Promise<void> => {
    const result = await send(entry).catch(() => 'passed')
    hasPassed ||= result === 'passed'
    hasFailed ||= result === 'failed'
    test = undefined
  }
  const sendAfterTest = async (entry: JournalEntry): Promise<void> => {
    // If another client has taken the test write first, the next write becomes the test.
    while (test) await test
    if (hasFailed) return

    const sending = sendAndRecord(entry)
    if (!hasPassed) test = sending
    await sending
  }

  const retry = async (listed: JournalEntry): Promise<void> => {
    const entry = await journal.change(listed, (latest, nowMs) => releaseIfInBackoff(latest, journal.owner, nowMs))
    if (!canRetry(entry, clock.nowMs())) return

    if (await journal.isHeldByOther(entry)) inFlight.push(entry)
    else await (isRetriedAnyway(entry) ? send(entry) : sendAfterTest(entry))
  }

  deliveries.pause.reset()
  // A write without a key is lost if it fails, so it does not test a server that has just failed.
  const untried = list(
    async (entry) =>
      isUntried(entry) && (entry.keyed || !throttle.first.failure) && !(await journal.isHeldByOther(entry)),
  )
  await forEachConcurrent(untried, throttle.maxConcurrency, sendAfterTest)

  // No user signs out of a service worker. It closes its client after a pass, which has just made these retries.
  if ('ServiceWorkerGlobalScope' in globalThis) return

  const inBackoff = list((entry) => canRetry(entry, clock.nowMs()))
  await forEachConcurrent(inBackoff, throttle.maxConcurrency, (entry) => retry(entry).catch(() => {}))

  while (inFlight.length > 0 && !isStopped && billingApi.connectivity.isOnline()) {
    await clock.sleep(POLL_MS, journal.closing)
    if (journal.closing.aborted) return

    await forEachConcurrent(inFlight.splice(0), throttle.maxConcurrency, (entry) =>
      journal
        .reread(entry)
        .then(retry)
        .catch(() => {}),
    )
  }
}

/** Whether the write is still open, has a key, and has no running `Retry-After`. */
function canRetry(entry: JournalEntry, nowMs: number): boolean {
  return isDeliverable(entry) && entry.keyed && entry.notBeforeMs <= nowMs
}

/**
 * Ends a lease that another client keeps between two attempts. If that client wakes up meanwhile, the version check lets
 * only one of the two store the next attempt.
 */
function releaseIfInBackoff(entry: JournalEntry, owner: string, nowMs: number): JournalEntry {
  const isInBackoff = isLeasedByOther(entry, owner, nowMs) && entry.attempts.at(-1)?.result !== undefined
  return isInBackoff && canRetry(entry, nowMs) ? advance(entry, { kind: 'released' }, nowMs) : entry
}

function isUntried({ attempts }: JournalEntry): boolean {
  return attempts.every(({ result = 'not-sent' }) => result === 'not-sent')
}

/** Only a meter's open sum has a `notBeforeMs` before its first attempt. */
function closeIfBatch(entry: JournalEntry, nowMs: number): JournalEntry {
  return isDeliverable(entry) && entry.notBeforeMs > nowMs ? updateUnsentRequest(entry, entry, nowMs, nowMs) : entry
}
