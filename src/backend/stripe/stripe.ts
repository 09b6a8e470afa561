/**
 * `billonce/stripe`: the part of your backend between your page and Stripe. It serves clients that use the `backend()`
 * dialect, and Stripe's webhooks.
 */
import { createBillingClient } from '../../core/client/client.ts'
import { assertKnownOptions, assertObject } from '../../core/client/option-readers.ts'
import { getInternals } from '../../core/client/internals.ts'
import type { WaitUntil } from '../../core/client/options.ts'
import { mustBe, throwInvalid } from '../../core/errors.ts'
import type { JournalStore } from '../../core/journal/store.ts'
import { MINUTE_MS } from '../../core/model/time.ts'
import { readSecret } from '../../core/model/secrets.ts'
import { answerNode } from '../node-adapter.ts'
import type { NodeRequest, NodeResponse } from '../node-adapter.ts'
import { readOrmAdapter } from '../postgres/orm-transaction.ts'
import { readSigningSecrets } from '../signature.ts'
import type { Answer, CheckoutAnswer } from './answer.ts'
import { SecretKeyError, StripeApi } from './api.ts'
import { CallbackRunner } from './callbacks.ts'
import type { Callbacks, ReportError } from './callbacks.ts'
import { handleWithCors, readAllowedOrigins } from './cors.ts'
import { PaymentEvents } from './events.ts'
import type { PaymentEvent } from './events.ts'
import { OPTION_NAMES } from './options.ts'
import type { CheckoutOnlyOptions, StripePaymentsOptions } from './options.ts'
import { offSessionCard } from './order/card.ts'
import { checkCheckout } from './order/checkout-input.ts'
import type { CheckoutParams } from './order/checkout-input.ts'
import { checkOrder, parseCreatedAt, tryCheckOrder, withSavedCard } from './order/input.ts'
import type { Order } from './order/input.ts'
import { ORDERS_ENDPOINT } from './order/new-revision.ts'
import { Orders } from './order/orders.ts'
import { restoreOrders } from './order/restore.ts'
import { OrderResumer } from './order/resume.ts'
import type { RefundAnswer } from './refund/answer.ts'
import { checkAccount } from './refund/params.ts'
import type { RefundParams } from './refund/params.ts'
import { Refunds } from './refund/refunds.ts'
import { handleRequest } from './routes.ts'
import { createForHost } from './serverless.ts'

export { fastifyPlugin } from '../node-adapter.ts'
export type { FastifyApp, NodeRequest, NodeResponse } from '../node-adapter.ts'
export type { PostgresClient } from '../postgres/journal.ts'
export type { Answer, CheckoutAnswer, NewPayment, PaidSession, Payment, RefusalCode } from './answer.ts'
export type { PaymentEvent, PaymentStepEvent } from './events.ts'
export type { FormFields, FormValue } from './form.ts'
export type { CheckoutOnlyOptions, StripePaymentsOptions } from './options.ts'
export type { CheckoutParams } from './order/checkout-input.ts'
export type { Order } from './order/input.ts'
export type { Refund, RefundAnswer, Reversal } from './refund/answer.ts'
export type { RefundParams } from './refund/params.ts'
export { stripeUsage } from './usage.ts'
export type { StripeUsageOptions } from './usage.ts'

// Of two overloads, the one without options comes last, because `Parameters<…>` in existing programs reads the last.
export interface StripePayments {
  /**
   * Handles requests from a page (`POST …/charges`, `GET …/charges/{operationId}`) and from Stripe (`POST …/webhook`).
   * Never rejects. The body must not have been read.
   *
   * A charge needs the content type `application/json` and the header `Idempotency-Key`, so a page of another site
   * cannot send one unless it is in `allowedOrigins`.
   *
   * @param from passed to `order`, such as Hono's context
   * @example
   * app.all('/billing/*', (context) => payments.handle(context.req.raw, context)) // Hono
   * export const GET = payments.handle, POST = payments.handle // Next.js, app/billing/[...path]/route.ts
   */
  readonly handle: (request: Request, from?: unknown) => Promise<Response>
  /**
   * The same for Express, NestJS and `node:http`. For Fastify, use `fastifyPlugin`.
   *
   * If the body has already been read, `request.rawBody` is used, or `request.body` after `express.raw()`. Without
   * those bytes the response is 500 `body-already-read`, and `onError` shows which line to move.
   *
   * @example
   * app.use('/billing', payments.handleNode) // before app.use(express.json())
   */
  readonly handleNode: (request: NodeRequest, response: NodeResponse) => void
  /**
   * Charges a saved card off-session, for example for a monthly rent. If the job runs again within a day, it gets the
   * same answer. After that, a declined card is tried again. `declined` with `authentication_required` means that the
   * bank wants 3-D Secure, and the customer can pay the same order in your page.
   *
   * @param order with the `customer` that the card belongs to, and the card's ID, `pm_…`. An `amount` of 0 needs no
   * card
   * @returns `checking` if Stripe gave no clear response in time. Let the job run again, or leave it to `start()` or
   * `resume()`, which report the result through `onPaid` or `onFailed`
   * @throws {InvalidInputError} a parameter is invalid; nothing was sent
   */
  charge(
    operationId: string,
    order: Order & ({ readonly paymentMethod: string } | { readonly amount: 0; readonly paymentMethod?: undefined }),
  ): Promise<Answer>
  /**
   * Returns the URL of Stripe's hosted page for an order. Every call with the same parameters gets the same Checkout
   * Session. A call with other parameters first expires the old session, so only one session of the order can be paid.
   * Needs `checkout: true`.
   *
   * @returns `requires-action` with the URL, or the order's state if it cannot be paid now. After `checking`, call
   * again
   * @throws {InvalidInputError} a parameter is invalid or not covered; nothing was sent
   * @example
   * const answer = await payments.checkout('order-991', { stripe: { line_items: [{ price: 'price_1', quantity: 1 }] } })
   */
  checkout(operationId: string, params: CheckoutParams): Promise<CheckoutAnswer>
  /** @param options.account the order's connected account. Needed only if the journal was lost */
  find(operationId: string, options: { readonly account?: string | undefined }): Promise<Answer | undefined>
  /**
   * The current state of an order. Unless the journal has it as paid or closed, this asks Stripe.
   *
   * @returns `undefined` if the order has no payment attempt yet
   */
  find(operationId: string): Promise<Answer | undefined>
  /** @param options.account the order's connected account. Needed only if the journal was lost */
  cancel(
    operationId: string,
    options: { readonly account?: string | undefined },
  ): Promise<'canceled' | 'paid' | 'processing'>
  /**
   * Closes an unpaid order, so that it can no longer be paid, even by a customer who is in 3-D Secure. Call it before
   * you take the money in another way, and when an order expires.
   *
   * @returns `canceled`, or `paid` or `processing` if it was too late. A voucher that Stripe cannot cancel is
   * `processing`
   * @throws {Error} Stripe gave no clear response: call it again
   */
  cancel(operationId: string): Promise<'canceled' | 'paid' | 'processing'>
  /**
   * Refunds a paid order. Each `id` is refunded only once, even if the call comes from two processes, after a crash, or
   * a month later. Repeating the call returns the current state of the refund.
   *
   * @returns `checking` if Stripe gave no clear response in time: call it again
   * @throws {InvalidInputError} a parameter is invalid; nothing was refunded
   * @throws {OperationConflictError} the order has a refund with this `id` and another amount; this call refunded
   * nothing
   * @throws {JournalUnavailableError} the refund may have been made: call it again
   * @example
   * await payments.refund('order-991', { id: 'return-7', amount: 500 })
   */
  refund(operationId: string, params: RefundParams): Promise<RefundAnswer>
  /**
   * Runs `resume()` now, and then works in the background. Every minute it finishes abandoned payment attempts and
   * retries due callbacks. Other open orders and refunds are polled with a back-off, from a minute up to a quarter of
   * their age. It keeps no process alive, and ends with `close()`.
   */
  start(): void
  /**
   * Use this after the journal was lost or restored from a backup. It first reads Stripe's sessions and payments since
   * a date, and restores their orders. `onPaid` runs again for each paid order that the journal had lost.
   *
   * @param options.account a connected account to read instead of your own
   * @throws {Error} Stripe gave no clear response: call it again
   */
  resume(options: { readonly since: Date | string | number; readonly account?: string | undefined }): Promise<void>
  /**
   * Checks the open orders and refunds at Stripe, finishes payment attempts and refunds whose caller has died, and runs
   * the callbacks that are due, waiting up to a minute for them. If you have no long-running process, call it from
   * a cron job. Declined orders whose last attempt is more than a week old are checked in rotation, and share 50
   * requests per run.
   */
  resume(): Promise<void>
  /**
   * Calls the listener for each call, request to Stripe, callback and change in the journal. Its errors are ignored.
   * `instrument(payments)` from `billonce/opentelemetry` turns the events into spans and metrics.
   *
   * @returns a function that unsubscribes
   */
  subscribe(listener: (event: PaymentEvent) => void): () => void
  /** Closes the client and the default journal. A journal that you passed stays open. */
  close(): Promise<void>
}

/**
 * Creates the backend's half of a payment. It does nothing before the first request.
 *
 * An order is paid through one PaymentIntent, whose ID is stored before it is confirmed. Another PaymentIntent is
 * created only after Stripe reports the old one as canceled. So an order is charged only once, even if it is paid from
 * two devices, after a crash, or the next day.
 *
 * A shop that is paid only on Stripe's hosted page passes {@link CheckoutOnlyOptions}. If it also charges saved cards,
 * it passes `order: () => undefined`, so that `onPaid` is typed for payments without a session.
 *
 * @function
 * @throws {InvalidInputError} naming the invalid option
 * @example
 * const payments = stripePayments({ scope: 'shop-eu/live', secretKey, webhookSecret, returnUrl, order: findOrder, onPaid: markAsPaid })
 * app.all('/billing/*', (context) => payments.handle(context.req.raw))
 */
export const stripePayments: {
  // TypeScript compares the parameters of methods in both directions, so a wrapper that takes only the full options is
  // a `typeof stripePayments`. They come first for inference, and last for `Parameters<…>`.
  create<Tx = unknown>(options: StripePaymentsOptions<Tx>): StripePayments
  create<Tx = unknown>(options: StripePaymentsOptions<Tx> | CheckoutOnlyOptions<Tx>): StripePayments
  create<Tx = unknown>(options: StripePaymentsOptions<Tx>): StripePayments
}['create'] = <Tx>(options: StripePaymentsOptions<Tx> | CheckoutOnlyOptions<Tx>) => {
  assertObject(options, 'options')
  assertKnownOptions(options, OPTION_NAMES, '')
  const events = new PaymentEvents()
  return createForHost(options, options.onError ?? logError, (journal, keepAlive) =>
    createPayments(options, journal, events, keepAlive),
  )
}

function logError(error: unknown): void {
  console.error('billonce/stripe:', error instanceof SecretKeyError ? error.message : error)
}

function createPayments<Tx>(
  options: StripePaymentsOptions<Tx> | CheckoutOnlyOptions<Tx>,
  store: JournalStore | undefined,
  events: PaymentEvents,
  keepAlive: WaitUntil,
): StripePayments {
  const { scope, returnUrl } = options
  // Next.js runs the routes while it builds, without secrets. So a missing key is reported only when it is needed.
  const isBuilding = globalThis.process?.env['NEXT_PHASE'] === 'phase-production-build'
  const isMissing = isBuilding || ((options.secretKey as string | undefined) ?? '') === ''
  const secretKey = isMissing
    ? ''
    : readSecret(options.secretKey, 'secretKey', /^(?:[rs]k|rkcs)_\w+$/, "Stripe's secret key, sk_… or rk_…")
  const webhookSecrets = isBuilding ? [] : readSigningSecrets(options.webhookSecret ?? [], 'webhookSecret')
  mustBe(URL.canParse(returnUrl), 'returnUrl', 'an absolute URL')
  const { checkout: hasCheckout = false } = options
  mustBe(typeof hasCheckout === 'boolean', 'checkout', 'true or false')
  const isOrderLeftOut = hasCheckout && options.order === undefined
  mustBe(typeof options.order === 'function' || isOrderLeftOut, 'order', 'a function')
  const ormAdapter = readOrmAdapter(options.ormAdapter)
  const canJoin = options.journal?.within !== undefined && options.journal.transaction !== undefined
  mustBe(!ormAdapter || canJoin, 'journal', "a postgresJournal in your ORM's database if you pass ormAdapter")
  const allowedOrigins = readAllowedOrigins(options.allowedOrigins)
  const client = createBillingClient({
    baseUrl: options.baseUrl ?? 'https://api.stripe.com',
    endpoint: ORDERS_ENDPOINT,
    scope,
    journal: store,
    names: 'own',
    fetch: options.fetch,
    // Time out before the browser does. If Stripe is still working by then, we retry with the same idempotency key.
    retry: { attemptTimeoutMs: 10_000 },
  })
  const { journal, receiver } = getInternals(client)
  const { clock, closing } = journal
  // Subscribe to the client only once we have a listener, because the journal builds no events without subscribers.
  let isForwarding = !events.isIdle
  if (isForwarding) client.subscribe(events.emit)
  const report: ReportError = options.onError ?? logError
  let nextKeyReportAtMs = 0
  // Report a wrong secret key at most once a minute, because every request, webhook and open order fails the same way.
  const onError: ReportError = (error, operationId) => {
    if (error instanceof SecretKeyError) {
      if (clock.monotonicMs() < nextKeyReportAtMs) return
      nextKeyReportAtMs = clock.monotonicMs() + MINUTE_MS
    }
    report(error, operationId)
  }
  const callbacks = { ...(options as Callbacks), onError }
  const stripe = new StripeApi(receiver, secretKey, returnUrl, events)
  const runner = new CallbackRunner(journal, callbacks, onError, events, keepAlive, ormAdapter)
  const orders = new Orders({ journal, stripe, callbacks: runner, onError, hasCheckout }, events)
  const resumer = new OrderResumer(journal, orders, onError)
  const refunds = new Refunds(journal, stripe, orders, runner, callbacks)

  const resume = async (sinceMs: number): Promise<void> => {
    if (isBuilding || closing.aborted) return
    await runner.register()
    await resumer.resume(sinceMs)
    if (!closing.aborted) await refunds.resume(sinceMs)
  }
  let isStarted = false
  const runInBackground = async (): Promise<void> => {
    for (let lastAtMs = -Infinity; !closing.aborted; await clock.sleep(MINUTE_MS, closing, 'idle')) {
      const sinceMs = Math.max(MINUTE_MS, clock.nowMs() - lastAtMs)
      lastAtMs = clock.nowMs()
      await resume(sinceMs).catch((error: unknown) => onError(error, undefined))
    }
  }
  const handle: StripePayments['handle'] = async (request, from) =>
    await handleWithCors(request, allowedOrigins, () =>
      handleRequest(request, {
        orders,
        refunds,
        stripe,
        returnUrl,
        webhookSecrets,
        order: (id) => options.order?.(id, request, from),
        onError: (error) => onError(error, undefined),
        isStarted,
      }),
    )

  return {
    handle,
    handleNode(request, response) {
      answerNode(request, response, (made) => handle(made, request)).catch((error: unknown) =>
        onError(error, undefined),
      )
    },
    async charge(operationId, { paymentMethod = '', ...given }) {
      const isFree = given.amount === 0
      mustBe(isFree || /^(?:pm|card|src)_\w+$/.test(paymentMethod), 'paymentMethod', 'the id of a saved card, pm_…')
      const card = offSessionCard(paymentMethod)
      const order = tryCheckOrder(given, Date.now())
      if (!('error' in order))
        return await orders.ask(operationId, {
          kind: 'pay',
          order: isFree ? order : withSavedCard(order, paymentMethod),
          card,
        })
      // Throw for every mistake except an amount below Stripe's minimum. A small invoice is not a bug, and must not
      // stop a job that has more orders to charge.
      checkOrder({ ...given, leastAmount: 1 }, Date.now())
      onError(new Error(`Nothing was charged: ${order.error}`), operationId)
      return await orders.ask(operationId, { kind: 'reject', code: 'not-possible', card })
    },
    async checkout(operationId, params) {
      if (!hasCheckout) throwInvalid('checkout', 'must be true in the options of stripePayments, in every process')
      const checkout = checkCheckout(params, returnUrl, clock.nowMs())
      // The cast is safe: a checkout is never `declined`, and its `requires-action` always has the session's URL.
      return (await orders.ask(operationId, { kind: 'checkout', checkout })) as CheckoutAnswer
    },
    async find(operationId, more?: { readonly account?: string | undefined }) {
      return (await orders.run(operationId, { kind: 'find', account: checkAccount(more?.account) })).answer
    },
    async cancel(operationId, more?: { readonly account?: string | undefined }) {
      const answer = await orders.ask(operationId, { kind: 'cancel', account: checkAccount(more?.account) })
      if (answer.status === 'paid' || answer.status === 'processing') return answer.status
      if (answer.status === 'refused' && answer.code === 'canceled') return 'canceled'
      throw new Error('Stripe has not confirmed the cancel, so the order may still be paid. Cancel it again.')
    },
    refund: (operationId, params) => refunds.refund(operationId, params),
    start() {
      if (!isStarted && !isBuilding) void runInBackground()
      isStarted = true
    },
    async resume(more?: { readonly since?: unknown; readonly account?: string | undefined }) {
      // Check for `since` itself, because a scheduler may call `resume` with arguments of its own.
      if (more?.since !== undefined && !isBuilding) {
        const nowMs = clock.nowMs()
        const { since } = more
        const sinceMs =
          since instanceof Date ? since.getTime() : since === 0 ? 0 : (parseCreatedAt(since, nowMs) ?? NaN)
        mustBe(Number.isFinite(sinceMs), 'since', 'a Date, or a timestamp with a time zone')
        await restoreOrders(stripe, orders, {
          sinceMs,
          nowMs,
          account: checkAccount(more.account),
          hasSessions: hasCheckout,
        })
      }
      await resume(Infinity)
      // Wait for slow callbacks. A cron job ends when `resume` resolves, and would otherwise interrupt them in every
      // run.
      await runner.waitUntilIdle()
    },
    subscribe(listener) {
      if (!isForwarding) client.subscribe(events.emit)
      isForwarding = true
      return events.subscribe(listener)
    },
    close: () => client.close(),
  }
}
