/** One order, a fake Stripe, and a fleet of processes on one journal. Everything that they do goes into the trace. */
import type { JournalEntry, JournalStore } from 'billonce/extend'
import type { Order, StripePayments, StripePaymentsOptions } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import type { SessionOptions, Stripe, StripeEvent, StripeOptions } from 'billonce/testing/stripe'
import { createJournal } from './database.ts'
import type { Backup } from './database.ts'
import { hasTimedOut, isFree, listPayable } from './payable.ts'
import { Process } from './process.ts'
import { Trace } from './trace.ts'
import type { Call, Callback, SentRequest } from './trace.ts'
import { endPageAtTraffic, isTraffic, postToStripe, readMetadata } from './traffic.ts'

export const ORDER_ID = 'order-991'
export const SCOPE = 'shop/test'
export const DAY_MS = 86_400_000

/**
 * `plain`: a cron job of `resume()`. `killed` and `limited`: one with `dueOnly` that ends after a few requests, or at its
 * time limit. `start`: one process that keeps running.
 */
export type Ending = 'plain' | 'killed' | 'limited' | 'start'

/** What stays the same during a history. */
export interface Setup {
  readonly latencyMs: number
  readonly changesCardInAction: boolean
  readonly cancelsDebits: boolean
  /** The share of requests to Stripe that fail. */
  readonly faultRate: number
  /** A gateway turns each 500 into a 502. */
  readonly hidesErrors: boolean
  /** `eur` can be paid by debit, `mxn` by voucher. */
  readonly currency: 'eur' | 'mxn'
  /** The connected account of the order. */
  readonly account: string | undefined
  readonly hasCreatedAt: boolean
  readonly journalAgeMs: number
  readonly stripe: Order['stripe']
  /** Set if the shop's old code has created a PaymentIntent, which the shop names: its card, or `''` for none. */
  readonly oldIntentCard?: string | undefined
  /** The journal also has other orders, open and finished. */
  readonly hasBacklog: boolean
  /** Other customers pay while days pass. */
  readonly isBusy: boolean
  /** What does the background work after the faults have ended. */
  readonly ending: Ending
  /** Set if the shop also uses the hosted page. A guest's order has no customer. */
  readonly checkout?: CheckoutSetup
}

export interface CheckoutSetup extends SessionOptions, Pick<StripeOptions, 'afterFailedFirstDebit'> {
  readonly isGuest: boolean
  /** Limit: after a lost journal, a guest's free order is not found behind other customers' sessions. */
  readonly mayBeFree?: boolean
  readonly isEmbedded?: boolean
  readonly lifetimeMs?: number | undefined
  /** Whether the shop has `onExpired`. */
  readonly releasesStock?: boolean
  /** Set if the order is the sign-up for a subscription. An `anchor` defers the first invoice. */
  readonly subscription?: 'paid' | 'trial' | 'anchor'
}

/** The `stripePayments` of each version that runs in the fleet, by name. The first is the current one. */
export type Versions = Readonly<Record<string, (options: StripePaymentsOptions) => StripePayments>>

export interface Answer {
  readonly status: string
  readonly code?: string | undefined
}

export class World {
  readonly trace = new Trace()
  readonly setup: Setup
  readonly stripe: Stripe
  readonly startMs = Date.now()
  /** Calls that have not ended. */
  readonly running = new Set<Promise<void>>()
  /** Refunds that got a 500, which Stripe may still make: https://docs.stripe.com/error-low-level#server-errors */
  readonly failedRefunds: { readonly tick: number; readonly body: string }[] = []
  /** Bodies of session creates that got a 500, which Stripe may still carry out. */
  readonly failedCreates = new Set<string>()
  /** The session URLs and client secrets that were handed out, oldest first. */
  readonly urls = new Set<string>()
  /** The PaymentIntents of other orders whose debit is processing, by order ID. */
  readonly otherDebits = new Map<string, string>()
  /** The other orders for which `onPaid` has run. */
  readonly othersPaid = new Set<string>()
  /** The IDs of the refunds and disputes that the shop's code did not make, if they are of the order's payment. */
  readonly reversals = new Set<string>()
  /** The PaymentIntents of renewals, which are not the order's. */
  readonly renewals = new Set<string>()
  order: Order
  journal: JournalStore
  backup: (Backup & { readonly tick: number }) | undefined
  /** Replaced for each step, so that removing a step changes the others as little as possible. */
  random: () => number = () => 0.5
  /** Sends the last try again, as a page or a job queue does. */
  repeatTry: (() => void) | undefined
  readonly #versions: Versions
  readonly #paymentMethods = new Map<string, string>()
  #processes: Process[] = []
  #servers: Process[] = []
  #booted = 0
  #isRenewing = false
  #failedTick: number | undefined

  constructor(setup: Setup, versions: Versions) {
    const { latencyMs, changesCardInAction, cancelsDebits, currency } = setup
    this.setup = setup
    this.#versions = versions
    this.stripe = createStripe({
      ...setup.checkout,
      coupons: { SIXTY: { percentOff: 60 }, FREE: { percentOff: 100 } },
      latencyMs,
      changesCardInAction,
      cancelsDebits,
      onEvent: (event) => this.#see(event),
    })
    this.journal = createJournal(setup.journalAgeMs)
    const createdAt = setup.hasCreatedAt ? new Date() : undefined
    const customer = setup.checkout?.isGuest ? undefined : 'cus_1'
    this.order = { amount: 5000, currency, customer, account: setup.account, createdAt, stripe: setup.stripe }
  }

  /** What the shop passes to `find`, `cancel` and `refund`. The manual asks for the customer of a subscription. */
  get hints(): { readonly account: string | undefined; readonly customer?: string } {
    return { account: this.setup.account, ...(this.setup.checkout?.subscription && { customer: 'cus_1' }) }
  }

  pick<T>(choices: readonly T[]): T {
    return choices[Math.floor(this.random() * choices.length)] as T
  }

  /** One of two long-running processes. */
  pickServer(): Process {
    const index = this.pick([0, 1])
    const server = this.#servers[index]
    return server && !server.isDead ? server : (this.#servers[index] = this.boot('server'))
  }

  /** Starts a process. A `script` has no callbacks. */
  boot(role: 'server' | 'worker' | 'script', version = this.pick(Object.keys(this.#versions))): Process {
    const create = this.#versions[version]
    if (!create) throw new RangeError(`There is no version ${version}.`)
    const name = `${role}-${++this.#booted}${Object.keys(this.#versions).length > 1 ? `@${version}` : ''}`
    const record = (callback: Callback['name'], detail: string): void => {
      if (callback === 'onFailed') this.#noteTimeouts()
      const payable = callback === 'onExpired' ? this.#listPayable() : []
      const run = {
        tick: this.trace.note(`${name}: ${callback} ${detail}`),
        name: callback,
        detail,
        payable,
        isMarked: false,
      }
      this.trace.callbacks.push(run)
      process.onWrite = ({ kind, operationId }) => {
        if (kind === 'stripe-payment' && operationId === ORDER_ID) run.isMarked = true
      }
    }
    const connections = { journal: this.journal, fetch: this.#send.bind(this, name) }
    const process: Process = new Process(name, connections, (own) =>
      create({
        ...own,
        scope: SCOPE,
        secretKey: 'sk_test_1',
        webhookSecret: 'whsec_test',
        returnUrl: 'https://shop.example/thanks',
        order: () => this.order,
        ...(this.setup.checkout && { checkout: true }),
        onError: (error) => {
          this.trace.logs.push(String(error))
          if (!process.isDead) this.trace.note(`${name}: onError ${String(error).slice(0, 120)}`)
        },
        ...(role !== 'script' && {
          onReversed: (_id, reversal) => process.unlessKilled(() => this.trace.reversals.push(reversal)),
          ...(this.setup.checkout?.releasesStock && {
            onExpired: (_id, session) => process.unlessKilled(() => record('onExpired', session)),
          }),
          onPaid: (id, payment) =>
            process.unlessKilled(() => (id === ORDER_ID ? record('onPaid', payment.id) : void this.othersPaid.add(id))),
          onFailed: (id, code) => process.unlessKilled(() => id === ORDER_ID && record('onFailed', code)),
        }),
      }),
    )
    if (this.setup.checkout) process.payments.subscribe((event) => void this.trace.logs.push(JSON.stringify(event)))
    this.#processes.push(process)
    return process
  }

  killAll(): void {
    for (const process of this.#processes) process.kill()
    this.#processes = []
  }

  /** Starts a call and records how it ends. Does not wait for it. */
  call(process: Process, kind: Call['kind'], subject: string | undefined, run: () => Promise<Answer>): Call {
    const title = `${process.name}: ${kind}${subject === undefined ? '' : ` ${subject}`}`
    const call: Call = {
      kind,
      subject,
      price: this.order.amount,
      orderAgeMs: this.setup.hasCreatedAt ? Date.now() - this.startMs : undefined,
      process: process.name,
      otherRows: 0,
      startTick: this.trace.note(title),
      endTick: Infinity,
      status: 'running',
    }
    this.trace.calls.push(call)
    const rowsBefore = process.rowsRead.length
    const answered = run().catch((error: unknown) => ({ status: 'threw', code: String(error).slice(0, 160) }))
    const ended = Promise.race([answered, process.killed.then((): Answer => ({ status: 'died' }))]).then((answer) => {
      call.status = answer.status
      call.code = answer.code
      call.otherRows = process.rowsRead.slice(rowsBefore).filter(isOtherOrder).length
      call.endTick = this.trace.note(`${title} → ${answer.status} ${answer.code ?? ''}`)
      this.running.delete(ended)
    })
    this.running.add(ended)
    return call
  }

  /** A customer has got the URL of a session. */
  handOut(url: string): void {
    this.urls.add(url)
    this.#recordOverlap()
  }

  /** The IDs of the intents that have this status now. */
  findIntents(status: string): string[] {
    const ids = new Set(this.trace.events.map(({ intent }) => intent))
    return [...ids].filter((id) => id.startsWith('pi_') && this.stripe.intent(id).status === status)
  }

  /** The customer completes or abandons 3-D Secure, or pays a voucher or lets it expire. */
  finishActions(): void {
    for (const id of this.findIntents('requires_action')) {
      const answer = this.pick(['yes', 'no'] as const)
      this.stripe.answerCheck(id, hasTimedOut(this.stripe, id) ? 'no' : answer)
    }
  }

  /** Stripe bills the next period of a subscription. Returns the ID of the payment, if there is one. */
  renew(subscription: string, card: string): string | undefined {
    this.#isRenewing = true
    const { id } = this.stripe.renew(subscription, card)
    this.#isRenewing = false
    return this.stripe.invoiceIntent(id)?.id
  }

  /** Stripe makes a refund for which it had answered 500. */
  async completeFailedRefund(): Promise<void> {
    const failed = this.failedRefunds.shift()
    if (!failed) return
    this.#failedTick = failed.tick
    await postToStripe(this.stripe, 'refunds', failed.body, this.setup.account)
    this.#failedTick = undefined
  }

  /** Stripe creates the sessions for which it had answered 500. */
  async completeFailedCreates(): Promise<void> {
    const bodies = [...this.failedCreates]
    this.failedCreates.clear()
    for (const body of bodies) await postToStripe(this.stripe, 'checkout/sessions', body, this.setup.account)
  }

  async #send(sender: string, input: Request | URL | string, init?: RequestInit): Promise<Response> {
    const request = new Request(input, init)
    const body = await request.text()
    const { pathname } = new URL(request.url)
    const kind = classify(request.method, pathname)
    const params = new URLSearchParams(body)
    const subject = params.get('confirmation_token') ?? params.get('payment_method') ?? params.get('metadata[return]')
    const line = this.trace.lines.length
    const tick = this.trace.note(
      `    ${sender} sends ${kind} ${/(pi|cs_test)_\d+/.exec(pathname)?.[0] ?? ''} ${subject ?? ''}`,
    )
    const sent: SentRequest = {
      tick,
      atMs: Date.now(),
      sender,
      key: request.headers.get('idempotency-key'),
      kind,
      subject: subject ?? undefined,
    }
    this.trace.requests.push(sent)
    if (params.get('mode') === 'subscription') this.trace.subscriptionTick = Math.min(this.trace.subscriptionTick, tick)
    const { method, headers, url } = request
    const number = this.stripe.ledger.requests.length
    try {
      const response = await this.stripe.fetch(url, { method, headers, ...(method === 'POST' && { body }) })
      sent.status = response.status
      this.trace.lines[line] += ` → ${response.status}${response.headers.has('idempotent-replayed') ? ' replayed' : ''}`
      if (kind === 'refund' && response.status === 500 && this.#isUnmade(number, body))
        this.failedRefunds.push({ tick, body })
      if (kind === 'create-session' && response.status === 500) this.failedCreates.add(body)
      if (kind.startsWith('list')) return await endPageAtTraffic(response)
      return response.status === 500 && this.setup.hidesErrors ? new Response('Bad Gateway', { status: 502 }) : response
    } catch (error) {
      this.trace.lines[line] += ' → connection lost'
      throw error
    }
  }

  /** Whether a refund request has just failed inside Stripe without making the refund. */
  #isUnmade(since: number, body: string): boolean {
    const id = new URLSearchParams(body).get('metadata[return]')
    const isFirst = this.stripe.ledger.requests.slice(since).some((one) => one.body === body && one.did === 'failed')
    const isKnown =
      this.trace.refunds.some((one) => one.id === id) || this.failedRefunds.some((one) => one.body === body)
    return isFirst && !isKnown
  }

  #see({ type, data: { object }, request }: StripeEvent): void {
    if (this.#isRenewing) this.renewals.add(String(object['id']))
    if (!this.#isOfOrder(object)) return
    const tick = this.trace.note(`    Stripe: ${type} ${String(object['id'])}`)
    if (type === 'refund.created') {
      const id = (object['metadata'] as Record<string, string | undefined>)['return']
      const isLate = request?.idempotency_key === null
      if (id !== undefined) this.trace.refunds.push({ tick, id, failedTick: isLate ? this.#failedTick : undefined })
    }
    const intent = String(object['id'])
    if (type === 'checkout.session.async_payment_failed')
      this.trace.failedSessions.push({ tick, id: intent, isExpired: false })
    // A promotion code may have set the total to 0 while an earlier card was in 3-D Secure.
    const isFreeSession =
      type === 'checkout.session.completed' &&
      isFree(object) &&
      !this.trace.charges.some(({ paymentMethod }) => paymentMethod === intent)
    if (!type.startsWith('payment_intent.') && !isFreeSession) return
    const session = isFreeSession ? intent : this.#findSession(intent)
    if (session && type === 'payment_intent.payment_failed' && this.stripe.session(session).status === 'expired')
      this.#noteExpiredFailure(session, tick)
    const cause = this.stripe.ledger.requests.findLast(({ key }) => key === request?.idempotency_key)
    if (request && cause?.kind === 'confirm') {
      const params = new URLSearchParams(cause.body)
      this.#paymentMethods.set(intent, params.get('confirmation_token') ?? params.get('payment_method') ?? '')
    }
    this.trace.events.push({
      tick,
      atMs: Date.now(),
      intent,
      amount: isFreeSession ? 0 : Number(object['amount']),
      type: isFreeSession ? 'succeeded' : type.slice('payment_intent.'.length),
      paymentMethod: session ?? this.#paymentMethods.get(intent),
      isSearchable: !isFreeSession && readMetadata(object)['billonce_key'] !== undefined,
    })
    this.#recordOverlap()
  }

  #findSession(intent: string): string | undefined {
    const url = [...this.urls].find((candidate) => this.stripe.sessionIntent(candidate)?.id === intent)
    return url && this.stripe.session(url).id
  }

  #recordOverlap(): void {
    const payable = this.urls.size > 0 ? this.#listPayable() : []
    if (payable.length > 1) this.trace.overlaps.push(payable)
  }

  /** A 3-D Secure that has timed out is a failure without an event. */
  #noteTimeouts(): void {
    for (const intent of this.findIntents('requires_action')) {
      const session = hasTimedOut(this.stripe, intent) && this.#findSession(intent)
      if (session) this.#noteExpiredFailure(session, this.trace.note(`    Stripe: ${intent} has timed out`))
    }
  }

  #noteExpiredFailure(id: string, tick: number): void {
    const { failedSessions, requests } = this.trace
    const last = failedSessions.findLast((failure) => failure.id === id)
    // Limit: 0.5.0 reopens a session whose 3-D Secure has timed out if its search finds it, so it can fail again.
    const isReopened = requests.some(
      (one) => last && one.tick > last.tick && one.kind === 'search' && one.sender.endsWith('@previous'),
    )
    if (!last || isReopened) failedSessions.push({ tick, id, isExpired: true })
  }

  #listPayable(): string[] {
    return listPayable(this.stripe, this.urls, (intent) => this.#isOfOrder(intent))
  }

  #isOfOrder(object: StripeEvent['data']['object']): boolean {
    return isOfOrder(object) && !this.renewals.has(String(object['id']))
  }
}

/** Whether Stripe's object belongs to the history's order, and not to the backlog or to another customer. */
export function isOfOrder(object: { readonly metadata?: unknown }): boolean {
  return !isTraffic(object) && (readMetadata(object)['billonce_order'] ?? ORDER_ID) === ORDER_ID
}

export function isOtherOrder({ kind, operationId }: JournalEntry): boolean {
  return kind === 'stripe-payment' && operationId !== ORDER_ID
}

function classify(method: string, path: string): string {
  const [, , resource, id, verb] = path.replace('/checkout/', '/').split('/')
  if (resource === 'sessions' && method === 'POST') return `${verb ?? 'create'}-session`
  if (resource === 'sessions') return id === undefined ? 'list-sessions' : 'retrieve-session'
  if (resource !== 'payment_intents') return method === 'POST' ? 'refund' : `get-${resource}`
  if (method === 'POST') return verb ?? 'create'
  if (id === undefined) return 'list'
  return id === 'search' ? id : 'retrieve'
}
