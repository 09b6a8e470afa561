/**
 * Avoids sending new writes over a network that is connected but does not reach the server, such as dead Wi-Fi or a
 * captive portal. After a failed attempt we can no longer prove that the write had no effect, and it ends `unknown`
 * once its idempotency key expires. So after a network failure, background delivery and `resume()` hold back writes
 * that were never sent, until the server has responded to a test request or to another write.
 */
import type { Attempt, JournalEntry } from '../model/entry.ts'
import { DAY_MS } from '../model/time.ts'
import { isDevice } from '../runtime.ts'
import { OFFLINE_STATUSES, OPAQUE_PING, RESULT_TTL_MS } from '../transport/connectivity.ts'
import type { Ping } from '../transport/connectivity.ts'
import type { Receiver } from './receiver.ts'

/**
 * Network failures older than this are ignored, so that a server that blocks our test requests cannot stop delivery
 * forever.
 */
const MAX_FAILURE_AGE_MS = 10 * DAY_MS

/** Returns the latest network failure since this wall time. */
type FindFailure = (sinceMs: number) => Promise<Attempt | undefined>

export class NetworkGuard {
  readonly #receiver: Receiver
  /** The wall time of the server's last response, or 0 if a network failure came after it. */
  #respondedAtMs = 0
  #checking: Promise<boolean> | undefined
  /**
   * Whether network checks are enabled. On a user's device they always are. A backend process rarely starts on a dead
   * network, so there they are enabled only after one of its own attempts has had a network failure.
   */
  #isWatching = isDevice()

  constructor(receiver: Receiver) {
    this.#receiver = receiver
  }

  recordAttempt(attempt: Attempt | undefined): void {
    if (!attempt) return
    const hasFailed = isNetworkFailure(attempt)
    this.#isWatching ||= hasFailed
    this.#respondedAtMs = hasFailed ? 0 : this.#receiver.runtime.nowMs()
  }

  /**
   * Whether the network has to be checked before this entry is sent. A backend process skips the check if the entry's
   * idempotency key is already counting down to its expiry, because holding the entry back would not extend that time.
   */
  needsCheck(entry: JournalEntry): boolean {
    const { runtime } = this.#receiver
    return (
      this.#isWatching &&
      entry.state === 'pending' &&
      (entry.window.startAtMs === null || runtime.maySendTwice()) &&
      Math.abs(runtime.nowMs() - this.#respondedAtMs) > RESULT_TTL_MS
    )
  }

  /** Whether the network has not failed lately, or works again. Concurrent callers share one check. */
  check(entry: JournalEntry, findFailure: FindFailure): Promise<boolean> {
    this.#checking ??= this.#check(entry, findFailure).finally(() => {
      this.#checking = undefined
    })
    return this.#checking
  }

  async #check(entry: JournalEntry, findFailure: FindFailure): Promise<boolean> {
    const receiver = this.#receiver
    const { connectivity, runtime } = receiver
    const failure = await findFailure(Math.max(this.#respondedAtMs, runtime.nowMs() - MAX_FAILURE_AGE_MS))
    if (!failure) return true
    const credentials = await receiver.getCredentials(entry)
    // The test request is an authenticated GET to the write's own path. Even a server that blocks unknown routes or
    // anonymous users responds to that.
    const read: Ping = {
      method: 'GET',
      path: entry.request.path,
      headers: 'headers' in credentials ? credentials.headers : {},
      redirect: 'manual',
      // A captive portal, a login page or a service worker's offline page responds to every GET, so check that the
      // response looks like the API's.
      accept: isApiResponse,
    }
    // If a captive portal or similar page may have responded to the failed write, skip the HEAD request
    // (`OPAQUE_PING`). The page would respond to that too, and we could not tell it from the server.
    const isPortal = failure.status !== undefined && mayBePortalStatus(failure.status)
    const isReachable = await (isPortal ? connectivity.ping(read) : connectivity.ping(OPAQUE_PING, read))
    if (isReachable) this.#respondedAtMs = runtime.nowMs()
    return isReachable
  }
}

/** Whether the attempt got no response, or one that a captive portal or a service worker may have sent. */
export function isNetworkFailure({ result, status }: Attempt): boolean {
  return (
    status === undefined || OFFLINE_STATUSES.includes(status) || (result === 'unclear' && mayBePortalStatus(status))
  )
}

function isApiResponse({ headers, status }: Response): boolean {
  return !mayBePortalStatus(status) || (status === 200 && /json/.test(`${headers.get('content-type')}`))
}

/**
 * Whether a captive portal may have sent this status: a 2xx page, a redirect, or 511 Network Authentication Required
 * (RFC 6585, 6).
 */
function mayBePortalStatus(status: number): boolean {
  return status < 400 || status === 511
}
