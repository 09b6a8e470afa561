/**
 * Holds back never-sent writes while the network does not reach the server, as on dead Wi-Fi or behind a captive
 * portal. After a failed attempt we can no longer prove that a write had no effect, and it ends `unknown` once its key
 * expires. A write that was never sent can wait longer.
 *
 * Only the server's response to a write ends the pause, so the pause itself keeps sending writes: an uncertain one,
 * which has nothing left to lose, and from time to time a held one. Calls that wait for their outcome are never held.
 */
import { raceDeadline } from '../async.ts'
import { getExpiryMs, isCertainlyNotDone, isDeliverable, isWindowOver } from '../model/entry.ts'
import type { Attempt, DeliverableEntry, JournalEntry } from '../model/entry.ts'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../model/time.ts'
import { isDevice } from '../runtime.ts'
import { OFFLINE_STATUSES, OPAQUE_PING, RESULT_TTL_MS } from '../transport/connectivity.ts'
import type { WriteContext } from './evidence.ts'
import type { DeliveryResult } from './waiters.ts'

/** A server process lets a held write through this often, in case the uncertain one fails for a reason of its own. */
const TRIAL_INTERVAL_MS = 5 * MINUTE_MS
/**
 * Older failures are ignored, and a device risks a write at least this often. So a server that blocks its probes cannot
 * stop delivery forever.
 */
const MAX_FAILURE_AGE_MS = 10 * DAY_MS
/** Held writes wait this long for the retry of an uncertain one. If it always hung, it would use up every pass. */
const MAX_RETRY_WAIT_MS = 3000

/** The network failures since the server's last response. All times are wall times. */
interface Outage {
  readonly firstFailedAtMs: number
  readonly lastFailedAtMs: number
  /** When the most recent write became uncertain. */
  readonly riskedAtMs: number
  /** Whether any failed write got a response, such as a portal's page. */
  readonly hasResponse: boolean
}

/** A delivery that asks whether it may send its entry for the first time. */
interface Applicant {
  readonly entry: JournalEntry
  readonly isOpen: boolean
  readonly sentByThisCall: boolean
  readonly ended: Promise<void>
}

export class NetworkPause {
  /** Counts the server's responses, so that `resume()` can tell whether to try its held entries again. */
  responses = 0
  /** The result of the retry that the pause has made in this round. */
  retried: DeliveryResult | undefined
  readonly #context: WriteContext
  readonly #attempt: (entry: DeliverableEntry) => Promise<DeliveryResult>
  readonly #isDevice = isDevice()
  #outage: Outage | undefined
  /** The key of an uncertain write that can be retried. */
  #uncertainKey: string | undefined
  #respondedAtMs = 0
  /** When a never-sent write was last let through, unless the server has responded since. */
  #letThroughAtMs = -Infinity
  /** Whether the last attempt certainly opened no connection. */
  #isUnreachable = false
  /** What has been done in this round. */
  #done = new Set<'read' | 'response' | 'retry' | 'trial'>()
  #round: 'pass' | 'turn' = 'turn'
  #retryWaitMs = MAX_RETRY_WAIT_MS
  /** Makes applicants wait for each other, and for a write that was let through. */
  #queue: Promise<unknown> = Promise.resolve()

  /** @param attempt makes one attempt of an uncertain entry */
  constructor(context: WriteContext, attempt: (entry: DeliverableEntry) => Promise<DeliveryResult>) {
    this.#context = context
    this.#attempt = attempt
  }

  /**
   * Starts a round: a pass of `resume()`, or a turn of background delivery. The network is tested once a round, however
   * many entries are held.
   *
   * @param limitMs the time that an entry has in this round
   */
  beginRound(kind: 'pass' | 'turn', limitMs: number = Infinity): void {
    this.#round = kind
    this.#retryWaitMs = Math.min(MAX_RETRY_WAIT_MS, limitMs / 3)
    this.#done.clear()
    this.retried = undefined
  }

  /** Call it with the entry after each of this client's attempts. */
  recordAttempt(entry: JournalEntry): void {
    const attempt = entry.attempts.at(-1)
    if (!attempt) return
    this.#isUnreachable = attempt.result === 'not-sent'
    if (isNetworkFailure(attempt)) {
      this.observe(entry, attempt)
      if (entry.state === 'sending') this.#done.add('retry')
      return
    }
    this.responses += 1
    this.#respondedAtMs = this.#context.journal.clock.nowMs()
    this.#letThroughAtMs = -Infinity
    this.#outage = undefined
    // Another failure in this round is a new outage, with a trial of its own.
    this.#done.add('response').delete('trial')
  }

  /**
   * Takes note of an entry's network failures, which may be another process's.
   *
   * @param own the attempt that this client has just made
   */
  observe(entry: JournalEntry, own?: Attempt): void {
    const nowMs = this.#context.journal.clock.nowMs()
    const last = entry.attempts.findLast(({ result }) => result !== 'not-sent')
    if (!last || (!last.result && entry.claim)) return
    if (entry.state === 'sending' && entry.keyed && !isWindowOver(entry, nowMs)) this.#uncertainKey = entry.key
    if (!isNetworkFailure(last) || nowMs - getEndMs(last) > MAX_FAILURE_AGE_MS) return
    const first = entry.attempts.find((attempt) => attempt.result !== 'not-sent' && isNetworkFailure(attempt)) ?? last
    // If the server has responded to other writes since this one first failed, the cause is likely the write itself.
    if (first !== own && getEndMs(first) <= this.#respondedAtMs) return
    const riskedAtMs =
      entry.droppedInDoubt > 0
        ? Math.max(entry.namedAtMs, entry.window.startAtMs ?? 0)
        : (entry.attempts.find((attempt) => !isCertainlyNotDone(attempt)) ?? first).beganAtMs
    const before = this.#outage
    this.#outage = {
      firstFailedAtMs: Math.min(getEndMs(first), before?.firstFailedAtMs ?? Infinity),
      lastFailedAtMs: Math.max(getEndMs(last), before?.lastFailedAtMs ?? 0),
      riskedAtMs: Math.max(riskedAtMs, before?.riskedAtMs ?? 0),
      hasResponse: last.status !== undefined || before?.hasResponse === true,
    }
  }

  /**
   * Whether background delivery or `resume()` may send a delivery's entry. Each delivery may ask only once.
   *
   * @throws {JournalUnavailableError} the journal could not be read
   */
  admit(applicant: Applicant): true | Promise<boolean> {
    const { entry } = applicant
    const { clock } = this.#context.journal
    if (entry.state !== 'pending') return true
    if (this.#isDevice) {
      if (!this.#outage && !this.#isOlderThan(this.#respondedAtMs, RESULT_TTL_MS)) return true
    } else {
      // Waiting would not extend the time of a write whose clock is running.
      if (entry.window.startAtMs !== null || entry.sendBeforeAtMs !== null) return true
      if (!this.#outage) {
        this.#letThroughAtMs = clock.nowMs()
        if (!this.#goesAlone(entry)) return true
      }
    }
    const deciding = this.#queue.then(async () => (applicant.isOpen ? await this.#decide(entry) : 'hold'))
    const awaitTrial = async (): Promise<void> => {
      if ((await deciding) !== 'trial') return
      const wasPaused = this.#outage !== undefined
      await applicant.ended
      if (wasPaused && this.#outage && applicant.sentByThisCall) this.#letThroughAtMs = clock.nowMs()
    }
    // The applicant gets the error.
    this.#queue = awaitTrial().catch(() => {})
    return deciding.then((decision) => decision !== 'hold')
  }

  /** `trial` lets this write through, while the others wait for its result. */
  async #decide(entry: JournalEntry): Promise<'send' | 'trial' | 'hold'> {
    const { journal } = this.#context
    // A restarted app, another tab and the service worker learn of failures from the journal.
    if (this.#isDevice && !this.#done.has('read')) {
      for await (const other of journal.listEntries(['sending', 'unknown'])) {
        // An attempt without a result counts as failed once its process has ended, for example while the request hung.
        const isInFlight = other.claim?.owner === journal.owner || (await journal.isHeldByOther(other))
        this.observe(isInFlight ? other : { ...other, claim: null })
      }
      this.#done.add('read')
    }
    if (this.#outage && !this.#done.has('retry')) await this.#retryUncertain()
    const outage = this.#outage
    // An attempt that opens no connection is harmless, and it extends a short `sendBeforeMs`.
    if (outage ? this.#isUnreachable && entry.sendBeforeAtMs !== null : !this.#goesAlone(entry)) return 'send'
    if (outage && !(await (this.#isDevice ? this.#decideOnDevice(entry, outage) : this.#decideOnServer(entry, outage))))
      return 'hold'
    this.#done.add('trial')
    return 'trial'
  }

  /**
   * Whether the write tests the network before a pass sends others. A pass starts at full concurrency, so a portal would
   * cost a device that many writes. A server would lose that many writes without a key in each new process.
   */
  #goesAlone(entry: JournalEntry): boolean {
    return this.#round === 'pass' && !this.#done.has('response') && (this.#isDevice || !entry.keyed)
  }

  async #retryUncertain(): Promise<void> {
    this.#done.add('retry')
    const key = this.#uncertainKey
    // If the attempt fails, `observe` sets the key again.
    this.#uncertainKey = undefined
    const entry = key === undefined ? undefined : await this.#context.journal.get(key)
    if (entry?.state === 'sending') {
      const { clock } = this.#context.journal
      const retrying = this.#attempt(entry).then((result) => (this.retried = result))
      if (!(await raceDeadline(clock, retrying, clock.monotonicMs() + this.#retryWaitMs))) this.#uncertainKey ??= key
    } else if (entry && !isDeliverable(entry) && entry.state !== 'unknown') this.recordAttempt(entry)
  }

  #decideOnServer(entry: JournalEntry, { firstFailedAtMs, riskedAtMs }: Outage): boolean {
    if (this.#uncertainKey === undefined && !this.#done.has('trial')) {
      // A trial without a key is lost if it fails, so background delivery makes fewer as the outage goes on.
      const gapMs = this.#round === 'pass' ? 0 : (this.#letThroughAtMs - firstFailedAtMs) / 2
      if (this.#isOlderThan(this.#letThroughAtMs, gapMs)) return true
    }
    // Calls may keep making writes uncertain, so the entry's own age counts too.
    return this.#isOlderThan(Math.max(this.#letThroughAtMs, Math.min(riskedAtMs, entry.namedAtMs)), TRIAL_INTERVAL_MS)
  }

  async #decideOnDevice(entry: JournalEntry, outage: Outage): Promise<boolean> {
    const { firstFailedAtMs, hasResponse, lastFailedAtMs, riskedAtMs } = outage
    const isDayOver = this.#isOlderThan(riskedAtMs, DAY_MS)
    const hasTrialFailed = riskedAtMs > firstFailedAtMs
    if (this.#isOlderThan(riskedAtMs, MAX_FAILURE_AGE_MS)) return true
    if (this.#uncertainKey === undefined) {
      // The server may block probes, so one write is attempted before held ones expire. A write with a key can be
      // retried, so it goes early: the app may not run again in time.
      const expiryMs = getExpiryMs(entry)
      if (isDayOver && entry.keyed && expiryMs < Infinity) return true
      const lastCallMs = Math.max(entry.namedAtMs, expiryMs - (entry.keyed ? HOUR_MS : 2 * TRIAL_INTERVAL_MS))
      const nowMs = this.#context.journal.clock.nowMs()
      if (nowMs >= lastCallMs && lastFailedAtMs <= lastCallMs && this.#letThroughAtMs < lastCallMs) {
        if (entry.keyed || isDayOver || !hasResponse) return true
        // A portal has already cost today's write without a key. Send another only if the portal is gone. An API may
        // respond to a GET with 200 too, so its JSON counts, but only once. Its `baseUrl` may well serve a page.
        const isPortal = ({ headers, status }: Response): boolean =>
          mayBePortalStatus(status) && (hasTrialFailed || !headers.get('content-type')?.includes('json'))
        return !this.#done.has('trial') && !(await this.#probe(entry, isPortal, 'get-only'))
      }
    } else {
      // The uncertain write may fail for a reason of its own. The gap doubles with each trial that fails too.
      const gapMs = Math.min(Math.max(TRIAL_INTERVAL_MS, riskedAtMs - firstFailedAtMs), DAY_MS)
      if (!this.#isOlderThan(riskedAtMs, gapMs)) return false
    }
    if (this.#done.has('trial') || !this.#isOlderThan(this.#letThroughAtMs, TRIAL_INTERVAL_MS)) return false
    // A portal responds to every probe. So any response counts only once a day, and the first time after a network that
    // gave none. Otherwise it has to be a status that portals do not send.
    const acceptsAny = isDayOver || (!hasResponse && !hasTrialFailed && this.#uncertainKey === undefined)
    return await this.#probe(entry, ({ status }) => acceptsAny || !mayBePortalStatus(status))
  }

  /** Whether a request without side effects gets a response that passes `accept`. */
  async #probe(entry: JournalEntry, accept: (response: Response) => boolean, how?: 'get-only'): Promise<boolean> {
    const { receiver } = this.#context
    this.#done.add('trial')
    const credentials = await receiver.getCredentials(entry)
    // Even a server that blocks unknown routes or anonymous users responds to an authenticated GET of the write's path.
    const headers = 'headers' in credentials ? credentials.headers : {}
    const get = { method: 'GET', path: entry.request.path, headers, redirect: 'manual', accept } as const
    return await (how ? receiver.connectivity.ping(get) : receiver.connectivity.ping({ ...OPAQUE_PING, accept }, get))
  }

  /** A time in the future, after the clock was set back, counts by its distance too. */
  #isOlderThan(atMs: number, ms: number): boolean {
    return Math.abs(this.#context.journal.clock.nowMs() - atMs) >= ms
  }
}

function getEndMs({ beganAtMs, endedAtMs }: Attempt): number {
  return endedAtMs ?? beganAtMs
}

/** Whether the attempt got no response, or one that a captive portal or a service worker may have sent. */
function isNetworkFailure({ result, status }: Attempt): boolean {
  return (
    status === undefined || OFFLINE_STATUSES.includes(status) || (result === 'unclear' && mayBePortalStatus(status))
  )
}

/**
 * Whether a captive portal may have sent this status: a 2xx page, a redirect, or 511 Network Authentication Required
 * (RFC 6585, 6). An opaque response has the status 0.
 */
function mayBePortalStatus(status: number): boolean {
  return status < 400 || status === 511
}
