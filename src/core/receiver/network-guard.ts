/**
 * Keeps unsent writes off a network that is up but leads nowhere, such as dead Wi-Fi or a captive portal. An attempt
 * there turns an unsent write into a "maybe", which ends `unknown` once its key expires. So after a network failure,
 * background delivery and `resume()` send no unsent write until the server has responded to a ping or to another write.
 */
import type { Attempt, JournalEntry } from '../model/entry.ts'
import { DAY_MS } from '../model/time.ts'
import { isDevice } from '../runtime.ts'
import { OFFLINE_STATUSES, OPAQUE_PING, RESULT_TTL_MS } from '../transport/connectivity.ts'
import type { Ping } from '../transport/connectivity.ts'
import type { Receiver } from './receiver.ts'

/** An older failure is ignored, so that a server that blocks every ping cannot stop delivery forever. */
const MAX_FAILURE_AGE_MS = 10 * DAY_MS

/** Returns the latest network failure since this wall time. */
type FindFailure = (sinceMs: number) => Promise<Attempt | undefined>

export class NetworkGuard {
  readonly #receiver: Receiver
  /** The wall time of the server's last response, or 0 if a network failure came after it. */
  #respondedAtMs = 0
  #checking: Promise<boolean> | undefined
  /** A server rarely restarts on a dead network, so it starts checking only after a failure of its own. */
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
   * Whether the network has to be checked before this entry is sent. A backend skips that for a key that ages whether
   * or not it is sent.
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
    // A server that allows only its API's routes, or only signed-in users, still responds to this request.
    const read: Ping = {
      method: 'GET',
      path: entry.request.path,
      headers: 'headers' in credentials ? credentials.headers : {},
      redirect: 'manual',
      // A captive portal, a login page or a service worker's offline page responds to every GET.
      accept: isApiResponse,
    }
    // If such a page took the failed write, it would respond to the HEAD request too.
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

/** A page, a redirect, or 511 Network Authentication Required (RFC 6585, 6). */
function mayBePortalStatus(status: number): boolean {
  return status < 400 || status === 511
}
