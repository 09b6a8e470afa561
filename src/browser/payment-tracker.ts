/**
 * Keeps the state of an order's payment up to date: polls the backend, resumes unfinished payment attempts and runs
 * `pay()`. payment-state.ts derives the displayed state from the results.
 */
import { WAIT_ENDED } from '../core/async.ts'
import { exponentialMs } from '../core/backoff.ts'
import { assertKnownOptions } from '../core/client/option-readers.ts'
import { mustBe } from '../core/errors.ts'
import { callListener } from '../core/events.ts'
import type { BillingEvent } from '../core/events.ts'
import { memoryJournal } from '../core/journal/memory.ts'
import type { ChargeParams } from '../core/model/builtin-writes.ts'
import { readName } from '../core/model/identifiers.ts'
import type { Outcome } from '../core/model/outcome.ts'
import { createRuntime } from '../core/runtime.ts'
import { hintAtCookies, hintIfBlocked } from './cors-hints.ts'
import { OrderClient } from './order-client.ts'
import type { ReportSource } from './order-client.ts'
import { isInProgress, isUnpaid, parseOutcome } from './payment-report.ts'
import type { Report } from './payment-report.ts'
import { INITIAL_PAYMENT_STATE, toPaymentState } from './payment-state.ts'
import type { Knowledge, PaymentState } from './payment-state.ts'
import type { PaymentOptions, PayParams } from './payment-store.ts'
import { isPageHidden, isServer } from './store.ts'

const FIRST_POLL_MS = 2000
/** The longest poll interval while a customer may be waiting: the first `FAST_POLLS` polls, or about ten minutes. */
const MAX_FAST_POLL_MS = 10_000
const FAST_POLLS = 60
const MAX_POLL_MS = 60_000

let isWarm = false

export class PaymentTracker {
  /** `usePayment` replaces the options on every render, but `url` and `order` never change. */
  options: PaymentOptions
  state: PaymentState = INITIAL_PAYMENT_STATE
  readonly #onIdle: (() => void) | undefined
  readonly #runtime = createRuntime()
  readonly #fallbackJournal = memoryJournal()
  readonly #listeners = new Set<() => void>()
  #knowledge: Knowledge = {}
  /** Exists while there is a listener or a running `pay()`, until the order is paid. */
  #session: Session | undefined
  /** Aborts the next or running status check. An aborted check discards its response, which may be out of date. */
  #check = new AbortController()
  #isChecking = false
  #polls = 0
  #tries = 0
  /**
   * Resolves a running `pay()` early, when a poll finds the order paid while the payment request is still in flight.
   */
  #endCall: (() => void) | undefined

  /**
   * @param onIdle called when the tracker has stopped and can be discarded without losing any state
   * @throws {InvalidInputError} an option is invalid
   */
  constructor(options: PaymentOptions, onIdle?: () => void) {
    assertKnownOptions(options, ['url', 'order', 'cookies', 'messages', 'fetch', 'journal'], '')
    mustBe(typeof options.url === 'string', 'url', "a string, such as '/billing'")
    readName(options.order, 'order')
    this.options = options
    this.#onIdle = onIdle
  }

  subscribe(onChange: () => void): () => void {
    if (isServer()) return () => {}
    // Wrap `onChange`, because the same function may be subscribed twice and a `Set` would keep only one.
    const listener = (): void => onChange()
    if (!this.#session && this.state.status !== 'paid') this.#start()
    this.#listeners.add(listener)
    return () => {
      this.#listeners.delete(listener)
      // Stop in a microtask, because React unsubscribes and subscribes again in StrictMode, or when one component
      // replaces another.
      queueMicrotask(() => this.#stopIfUnused())
    }
  }

  async pay({ paymentMethod, ...price }: PayParams): Promise<PaymentState> {
    if (!toPaymentState(this.#knowledge).canPay) return this.state
    this.#update({ call: 'preparing', failure: undefined })
    const token = await createToken(paymentMethod)
    // Check the status again, because another device may have paid while the token was being created.
    if (this.state.status !== 'paid') {
      if (token.id || price.amount === 0) {
        const paid = new Promise<void>((resolve) => (this.#endCall = resolve))
        await Promise.race([paid, this.#sendTry({ ...price, paymentMethod: token.id })])
      } else this.#update({ failure: { code: 'no-payment-method', error: token.error } })
    }
    this.#update({ call: undefined })
    const { state } = this
    this.#stopIfUnused()
    return state
  }

  /** Fetches the order's status now, and resets the polling back-off. */
  refresh(): void {
    this.#polls = 0
    this.#scheduleCheck(0)
  }

  async #sendTry(params: ChargeParams): Promise<void> {
    try {
      const session = this.#session ?? this.#start()
      this.#tries += 1
      this.#polls = 0
      this.#update({ call: 'paying', openTry: 'confirming', report: undefined, rejection: undefined })
      this.#schedulePoll()
      const outcome = await session.client.charge(params)
      // If the backend rejected the request without checking the order (`behindKey` is false), the request is
      // malformed, so throw. Do not throw for `unknown-order`, which the next status check shows to the customer.
      if (outcome.status === 'rejected' && !outcome.rejection.behindKey && outcome.rejection.code !== 'unknown-order')
        throw new Error(`billonce: the backend responded with ${outcome.rejection.status}. Its onError says why.`)
      await this.#applyOutcome(session, outcome)
    } catch (error) {
      // Do not log the error if the order is paid. The client is closed at that point, which may itself cause the
      // error.
      if (this.state.status !== 'paid') console.error(error)
      this.#update({ failure: { code: 'error', error } })
      this.refresh()
    }
  }

  async #applyOutcome(session: Session, outcome: Outcome): Promise<void> {
    const report = parseOutcome(outcome, this.options.order)
    if (session !== this.#session) return
    const rejection = report && isUnpaid(report) ? report : undefined
    // Mark the attempt as unconfirmed again. A poll that ran before the attempt was stored may have cleared `openTry`.
    this.#update({ openTry: this.#knowledge.openTry ?? 'confirming' })
    // Update the failure reason only if the backend responded. Otherwise an earlier attempt that ends without a
    // response would erase the reason why the latest attempt failed.
    if (report) this.#update({ rejection, failure: undefined })
    // Fetch the order's status again if the outcome has none. Also do so if the outcome says "not paid" but a poll saw
    // a payment in progress, because the two requests may have overlapped and the poll may be newer.
    if (!report || (rejection && isInProgress(this.#knowledge.report))) return this.refresh()
    this.#polls = 0
    await this.#applyReport(session, report, { atMs: Date.now(), key: outcome.key }, this.#replaceCheck())
  }

  async #runCheck(session: Session, signal: AbortSignal): Promise<void> {
    this.#isChecking = true
    if (!this.#knowledge.call) void this.#resume(session)
    const asked = { atMs: Date.now() }
    const { report, retryAfterMs } = await session.client.fetchReport()
    // Accept "paid" even from an aborted check, because that status is final.
    if (report.kind === 'paid' && session === this.#session) return this.#finish(report)
    if (signal.aborted) return
    if (report.kind === 'lost') void hintIfBlocked(session.baseUrl, this.#fetch)
    if (report.kind === 'denied' && !this.options.cookies) hintAtCookies(session.baseUrl)
    const last = this.#knowledge.report
    // If the poll got no response, keep showing a payment in progress, so that the customer keeps the 3-D Secure link.
    const shown = report.kind === 'lost' && last && isInProgress(last) ? last : report
    await this.#applyReport(session, shown, asked, signal, retryAfterMs)
    if (!isWarm && this.state.canPay && session === this.#session) this.#warmUp()
  }

  /**
   * Pays a dummy order while the customer types, with a journal in memory and a fixed response. Nothing is stored or
   * sent. JavaScript engines compile a function when it is first called, which would delay the real payment on a slow
   * phone.
   */
  #warmUp(): void {
    isWarm = true
    const headers = { 'content-type': 'application/json' }
    const fetch = (): Promise<Response> =>
      Promise.resolve(new Response('{"id":"warm-up","status":"succeeded"}', { headers }))
    const dummy = new PaymentTracker({ url: this.options.url, order: 'warm-up', fetch, journal: memoryJournal() })
    dummy.#update({ report: { kind: 'unpaid' } })
    void dummy.pay({ amount: 1, currency: 'usd', paymentMethod: 'none' })
  }

  async #resume(session: Session): Promise<void> {
    const tries = this.#tries
    const outcome = await session.client.resume()
    if (outcome && tries === this.#tries) await this.#applyOutcome(session, outcome)
  }

  async #applyReport(
    session: Session,
    report: Report,
    asked: ReportSource,
    signal: AbortSignal,
    retryAfterMs?: number,
  ): Promise<void> {
    if (isInProgress(report)) this.#update({ report, openTry: undefined, rejection: undefined, failure: undefined })
    else {
      const openTry = await session.client.findOpenTry(asked)
      if (signal.aborted) return
      this.#update({ report, openTry })
    }
    // Skip this if a listener called `pay()` during the update: `pay()` aborts the signal and schedules its own poll.
    if (!signal.aborted) this.#schedulePoll(retryAfterMs)
  }

  #schedulePoll(retryAfterMs = 0): void {
    const capMs = this.#polls < FAST_POLLS ? MAX_FAST_POLL_MS : MAX_POLL_MS
    const backoffMs = exponentialMs(FIRST_POLL_MS, this.#polls++, capMs)
    this.#scheduleCheck(Math.max(backoffMs, Math.min(retryAfterMs, MAX_POLL_MS)))
  }

  #scheduleCheck(delayMs: number): void {
    const signal = this.#replaceCheck()
    const session = this.#session
    if (!session) return
    void this.#runtime.sleep(delayMs, signal, 'idle').then(async () => {
      const isPollUseless = delayMs > 0 && (isPageHidden() || this.state.code === 'canceled')
      if (!signal.aborted && !isPollUseless) await this.#runCheck(session, signal)
    })
  }

  #replaceCheck(): AbortSignal {
    this.#check.abort(WAIT_ENDED)
    this.#check = new AbortController()
    this.#isChecking = false
    return this.#check.signal
  }

  #start(): Session {
    const { url, order, journal } = this.options
    const baseUrl = new URL(url, globalThis.document?.baseURI).href.replace(/\/?$/, '/')
    // After the page was hidden or another tab tried to pay, the last status may be out of date. Drop it and refetch.
    const invalidate = (): void => {
      this.#update({ report: undefined })
      this.refresh()
    }
    // On focus, refetch but keep showing the last status. Clicking the pay button after typing in Stripe's iframe also
    // focuses the window, and the display should not reset then.
    const onFocus = (): void => {
      this.#polls = 0
      if (!this.#isChecking) this.refresh()
    }
    const notifyOtherTabs = (): void => {
      // Post only while this session is active, because posting to a closed channel throws.
      if (session === this.#session) otherTabs?.postMessage(null)
    }
    const onPaid = (report: Report): void => {
      notifyOtherTabs()
      this.#finish(report)
    }
    const onEvent = (event: BillingEvent): void => {
      if (event.type === 'state') notifyOtherTabs()
      if (event.type === 'attempt-ended' && event.why === 'network') void hintIfBlocked(baseUrl, this.#fetch)
      if ((event.type === 'retry-scheduled' || event.type === 'held') && this.#knowledge.call === 'paying')
        this.#update({ call: 'retrying' })
    }
    const fallback = this.#fallbackJournal
    const client = new OrderClient({ baseUrl, order, fetch: this.#fetch, journal, fallback, onEvent, onPaid })
    const otherTabs = openChannel(`billonce:${baseUrl}${order}`)
    otherTabs?.addEventListener('message', invalidate)
    const stopWaking = this.#runtime.onWake(invalidate)
    globalThis.addEventListener?.('focus', onFocus)
    const close = (): void => {
      globalThis.removeEventListener?.('focus', onFocus)
      stopWaking()
      otherTabs?.close()
      client.close()
    }
    const session: Session = { baseUrl, client, close }
    this.#session = session
    this.#update({})
    this.refresh()
    return session
  }

  #finish(report: Report): void {
    this.#stop()
    this.#update({ report, openTry: undefined, call: undefined })
    this.#endCall?.()
  }

  #stopIfUnused(): void {
    if (this.#listeners.size > 0 || this.#knowledge.call) return
    this.#stop()
    this.#update({ report: undefined, rejection: undefined, failure: undefined })
    // Do not report the tracker as idle while an attempt is pending: it may exist only in our in-memory fallback
    // journal.
    if (!this.#knowledge.openTry) this.#onIdle?.()
  }

  #stop(): void {
    this.#replaceCheck()
    this.#session?.close()
    this.#session = undefined
  }

  #update(change: Knowledge): void {
    // "Paid" is final, so ignore all later changes.
    if (this.state.status === 'paid') return
    this.#knowledge = { ...this.#knowledge, ...change }
    const state = toPaymentState(this.#knowledge)
    const isSame = Object.entries(state).every(([name, value]) => value === this.state[name as keyof PaymentState])
    if (isSame) return
    this.state = state
    for (const listener of this.#listeners) callListener(listener, undefined)
  }

  readonly #fetch: typeof fetch = (url, init) => {
    const { cookies, fetch: send = fetch } = this.options
    return send(url, cookies ? { credentials: 'include', ...init } : init)
  }
}

interface Session {
  readonly baseUrl: string
  readonly client: OrderClient
  readonly close: () => void
}

/** Calls `source` before the first `await`, because a wallet such as Apple Pay opens only during the click. */
async function createToken(source: PayParams['paymentMethod']): Promise<{ id?: string | undefined; error?: unknown }> {
  try {
    return { id: (await (typeof source === 'function' ? source() : source)) || undefined }
  } catch (error) {
    return { error }
  }
}

function openChannel(name: string): BroadcastChannel | undefined {
  try {
    return new BroadcastChannel(name)
  } catch {
    // Firefox throws where storage is forbidden. Other tabs then notice a payment attempt at their next poll.
    return undefined
  }
}
