/**
 * Logs mistakes in the set-up, such as a wrong API key or URL. In the background no caller gets an outcome, so a worker
 * would otherwise bill nothing and print nothing.
 *
 * An outage can look like such a mistake, so some rules apply only until the set-up has worked:
 * - A client is new until a response has settled one of its writes.
 * - Its endpoint is new if the journal has no receipt from it either.
 *
 * Each message is logged once per process, and contains no URL, ID, credentials or body. A faulty `credentials` or
 * `read` function is logged where it is called, in billing-api/credentials.ts and billing-api/dialects/api-response.ts.
 */
import { findCredentialsWarning, findServerWarning, warnOfUnknown } from '#server-warnings'
import type { Journal } from '../../journal/journal.ts'
import type { Cursor, OpenCount } from '../../journal/store.ts'
import { SET_OLD_ENDPOINT } from '../../model/outcome/advice.ts'
import { isSettledByResponse } from '../../model/entry/entry.ts'
import type { JournalEntry } from '../../model/entry/entry.ts'
import { explainReceipt, findMismatches } from '../../model/outcome/receipt-hints.ts'
import { warnOnce } from '../../util/warn-once.ts'
import { isDevice } from '../../device.ts'
import { CHECK_PATH, OLD_URL_STAYS, RUN_ALERTS, SEE_MANUAL } from './warning.ts'
import type { EndedAttempt, Warning } from './warning.ts'

/**
 * Remembers whether a client's set-up has worked. The short-lived clients of tenants and of workerd's requests share one
 * instance, or each of them would be new. It holds no journal or promise, which workerd ties to one request.
 */
export class SetupWarnings {
  #isNewClient = true
  /** The messages for which the journal was searched. No index serves that search, so an outage must not repeat it. */
  readonly #searched = new Set<string>()

  checkAttempt(journal: Journal, attempt: EndedAttempt): void {
    const warning = findAttemptWarning(attempt)

    // A retry must not wait for a log line.
    if (warning?.when === 'new-endpoint') void this.#warnIfNewEndpoint(journal, warning.message)
    else if (warning && (warning.when === 'always' || this.#isNewClient)) warnOnce(warning.message)

    if (warning?.when !== 'always') warnIfStopped(attempt.entry, { hasCall: attempt.hasCall })

    if (isSettledByResponse(attempt.entry)) this.#isNewClient = false
  }

  /**
   * Warns if `baseUrl` seems to have changed while writes were waiting. Never rejects.
   *
   * @param open the counts of all endpoints
   * @param scope `undefined` for all scopes
   */
  async checkOtherEndpoints(journal: Journal, open: readonly OpenCount[], scope: string | undefined): Promise<void> {
    const isStranded = (count: OpenCount): boolean => {
      // An `accepted` write waits for a look-up, and an `unknown` one already has an alert.
      const isWaiting = count.count > 0 && count.state !== 'unknown'
      // An endpoint with a name, such as that of Stripe's orders, does not depend on a URL.
      const isOtherUrl = count.endpoint !== journal.endpointScope.endpoint && /^https?:/.test(count.endpoint)
      return isWaiting && isOtherUrl && (scope === undefined || count.scope === scope)
    }
    if (!open.some(isStranded)) return

    const searching = this.#warnIfNewEndpoint(
      journal,
      `writes are waiting under another baseUrl, and this client does not send them. If that URL meant the same server, call resume() on a temporary client. ${SET_OLD_ENDPOINT} ${SEE_MANUAL}`,
    )
    // The process may exit right after `resume()`. The deadline of 0 has passed, so a slow search delays it only briefly.
    await journal.waitForLastStep(searching, 0)
  }

  async #warnIfNewEndpoint(journal: Journal, message: string): Promise<void> {
    if (!this.#isNewClient || this.#searched.has(message)) return
    this.#searched.add(message)

    const mayHaveWorked = await hasReceipt(journal).catch(() => true)
    if (!mayHaveWorked) warnOnce(message)
  }
}

/**
 * Warns if delivery has ended as `unknown`. `onSettled` does not run for such an entry, so only an alert would report it.
 *
 * @param options.hasCall whether a caller is waiting, who gets the outcome
 */
export function warnIfStopped(entry: JournalEntry, { hasCall }: { hasCall: boolean }): void {
  if (entry.state !== 'unknown') return

  const isUnsentWithoutKey = entry.reason === 'takes-no-key' && entry.mayPredateJournal && entry.attemptsBegun === 0
  if (entry.reason === 'may-predate-journal' || isUnsentWithoutKey)
    warnOnce(
      `a write was not sent, because its event is older than the journal. \`billonce alerts\` or findAlerts lists it. If no lost journal has billed it, ${isUnsentWithoutKey ? 'record "not applied" as evidence, then call retryOperation' : "call retryAll(billing, { reason: 'unknown', by, why, notSentElsewhere: true })"}. ${SEE_MANUAL}`,
    )
  // The command line cannot read a device's journal.
  else if (!hasCall && !isDevice()) warnOfUnknown(entry)
}

/**
 * A rejected write stays open if an earlier attempt or journal may have billed it. Only an age of 0 lists it at once.
 * The command line cannot read a device's journal.
 */
function adviseOnAlerts(): string {
  return isDevice() ? 'findAlerts(billing, { olderThanMs: 0 }) lists it.' : RUN_ALERTS
}

function findAttemptWarning(attempt: EndedAttempt): Warning | undefined {
  const { entry, hasCall, classification } = attempt

  if (classification.kind === 'not-accepted' && classification.reason === 'misrouted') return findPathWarning(attempt)

  // On a device, expired sessions, dead networks and captive portals are part of an ordinary day.
  if (classification.kind === 'not-accepted') return isDevice() ? undefined : findCredentialsWarning(attempt)
  if (classification.kind === 'unclear') return isDevice() ? undefined : findServerWarning(attempt)

  if (hasCall) return undefined

  if (classification.kind === 'refused' && classification.rejection.kind === 'invalid') {
    const message =
      classification.rejection.status === 404 && !classification.rejection.isKnown404
        ? `the server rejected a background write with 404. ${CHECK_PATH} ${OLD_URL_STAYS} ${adviseOnAlerts()} ${SEE_MANUAL}`
        : `the server rejected a background write as invalid, for example for a wrong meter or customer. ${adviseOnAlerts()}`
    return { when: 'always', message }
  }

  if (classification.kind !== 'receipt-differs') return undefined

  // Any other receipt that differs says that the write has failed, which is a decline.
  const isOwnFormat =
    classification.why === 'not-a-receipt' || findMismatches(entry.expected, classification.receipt).length > 0
  const hint = isOwnFormat && explainReceipt(entry)
  return hint ? { when: 'always', message: `a background write is unknown. ${hint} ${SEE_MANUAL}` } : undefined
}

function findPathWarning({ entry }: EndedAttempt): Warning | undefined {
  const status = entry.attempts.at(-1)?.status
  // A captive portal that serves only its sign-in page can respond to a POST with 405.
  if (isDevice() && status !== 404) return undefined
  if (status === 426)
    return { when: 'always', message: 'the server requires a newer version of this app (426), so its writes wait.' }

  const message = `a write did not reach the billing API (${status}). ${CHECK_PATH} ${OLD_URL_STAYS} ${SEE_MANUAL}`
  return { when: 'new-client', message }
}

/** Reads the store directly, because a failed search harms no write, and must not emit `storage-fault`. */
export async function hasReceipt({ endpointScope, store }: Journal): Promise<boolean> {
  const filter = { endpoint: endpointScope.endpoint, states: ['succeeded', 'accepted'] } as const

  let after: Cursor | undefined
  do {
    const page = await store.list(filter, 1, after)
    if (page.entries.length + page.unreadable > 0) return true
    after = page.next
  } while (after !== undefined)

  return false
}
