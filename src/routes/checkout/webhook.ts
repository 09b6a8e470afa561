/** The checkout's webhook. It verifies no signature: an event only says where to look, and only the look-up counts. */
import { raceDeadline } from '../../core/async.ts'
import type { BillingClient } from '../../core/client/api.ts'
import { getInternals } from '../../core/client/internals.ts'
import type { ClientInternals } from '../../core/client/internals.ts'
import { mustBe } from '../../core/errors.ts'
import { writeLog } from '../../core/util/logger.ts'
import { isDeliverable } from '../../core/model/entry/entry.ts'
import type { JournalEntry } from '../../core/model/entry/entry.ts'
import { isUnhandled } from '../../core/model/entry/handler-state.ts'
import { readOperationId } from '../../core/model/operation/key.ts'
import { assertKnownOptions } from '../../core/util/option-readers.ts'
import { describeCallbackError } from '../../core/billing-api/credentials.ts'
import { HttpError } from '../http.ts'
import { answerNode } from '../node-adapter.ts'
import type { NodeRequest, NodeResponse } from '../node-adapter.ts'
import { isPayableSession } from './sessions.ts'
import { RecentRequests, resend } from './open-payment.ts'
import { PaymentFetcher } from './webhook-fetcher.ts'
import { getWebhookSource, readEvent } from './webhook-source.ts'
import type { PaymentRef, WebhookSource } from './webhook-source.ts'

/** A captured payment that the journal does not know. Every field was fetched from the provider. */
export interface UnknownPayment {
  /** The provider's ID, as a receipt would have it. */
  readonly id: string
  /** The order's ID, if the payment has one where the dialect puts it. */
  readonly orderId: string | undefined
  /** In minor units: 1250 is 12.50 EUR. */
  readonly amount: number
  /** An ISO 4217 code in lower case, such as `eur`. */
  readonly currency: string
}

/** The options of {@link checkoutWebhook}. */
export interface CheckoutWebhookOptions {
  /**
   * Gets each captured payment that the journal does not know, unless it was refunded in full. That is the only sign of a
   * lost journal, or of a payment that your old code began. Store it for review, unique by `id`, because reports repeat.
   * If it throws, the provider sends the event again.
   *
   * **It must never ship or refund.** Anyone who knows the webhook's URL and an old payment's ID can trigger it.
   *
   * A payment at Square without a `reference_id` counts as an in-store sale, and is not reported.
   */
  readonly onUnknownPayment: (payment: UnknownPayment) => unknown
}

/** The webhook of a checkout. Create it with {@link checkoutWebhook}. */
export interface CheckoutWebhook {
  /**
   * Handles one event, and never rejects. The response is empty: 200 if nothing is left to do, 503 if the provider has to
   * send the event again, and 413 for a body over 4 MiB.
   */
  readonly handle: (request: Request) => Promise<Response>
  /** The same for Express, NestJS and `node:http`, before or after a body parser. */
  readonly handleNode: (request: NodeRequest, response: NodeResponse) => void
}

/** What the requests of one webhook share. */
interface Shared extends CheckoutWebhookOptions {
  readonly source: WebhookSource
  readonly fetcher: PaymentFetcher
  /** Not the routes' own, because a page's poll just before the payment must not stand in for the event's look-up. */
  readonly recent: RecentRequests
}

const DONE = 200
const SEND_AGAIN = 503
type Status = typeof DONE | typeof SEND_AGAIN

/**
 * Creates the webhook for Checkout.com, Mollie, Paystack, Razorpay or Square. For each event, it asks the provider about
 * the payment and runs your `onPaid`, so an order ships at once even if the customer has closed the tab.
 *
 * It needs no secret, because a made-up event causes at most a look-up. Serve it at a fixed path that cannot be guessed.
 *
 * Keep `onPaid` and `onUnknownPayment` quick. Razorpay counts a delivery that takes over five seconds as failed, and
 * disables a webhook after 24 hours of failures.
 *
 * @param billing the client of your `checkoutRoutes`
 * @throws {InvalidInputError} an option is invalid, or the client's dialect is not built in
 * @example
 * // `onUnknownPayment` only stores a payment for review. It must never ship or refund.
 * const webhook = checkoutWebhook(billing, { onUnknownPayment })
 * app.post(`/webhooks/${WEBHOOK_TOKEN}`, (c) => webhook.handle(c.req.raw)) // the same token after every restart
 */
export function checkoutWebhook(billing: BillingClient, options: CheckoutWebhookOptions): CheckoutWebhook {
  const source = getWebhookSource(getInternals(billing).settings.dialect)
  mustBe(
    typeof options?.onUnknownPayment === 'function',
    'onUnknownPayment',
    'a function that stores a payment for review',
  )
  assertKnownOptions(options, ['onUnknownPayment'], '')

  const { onUnknownPayment } = options
  const shared = { onUnknownPayment, source, fetcher: new PaymentFetcher(source), recent: new RecentRequests() }

  const handle = async (request: Request, parsed?: unknown): Promise<Response> => {
    try {
      const event = await readEvent(source, request, parsed)
      if (!event) return new Response(null, { status: DONE })

      const run = (client: BillingClient): Promise<Status> => handleEvent(getInternals(client), shared, event)
      return new Response(null, { status: await (getInternals(billing).runIsolated?.(run) ?? run(billing)) })
    } catch (error) {
      // The rest of the body is never read, so the connection cannot be reused.
      if (error instanceof HttpError && error.status === 413)
        return new Response(null, { status: 413, headers: { connection: 'close' } })

      logError(error)
      return new Response(null, { status: SEND_AGAIN })
    }
  }

  return {
    handle: (request) => handle(request),
    handleNode: (request, response) =>
      void answerNode(request, response, (web) => handle(web, request.body)).catch(logError),
  }
}

async function handleEvent(client: ClientInternals, shared: Shared, event: PaymentRef): Promise<Status> {
  const { fetcher, recent, source } = shared
  client.calls.assertOpen()

  // If the event names a payment that the journal has, its try is all that needs a look-up.
  const eventTry = findTry(await listTries(client, event), event)
  if (eventTry) return await updateTry(client, shared, eventTry)

  // Otherwise ask the provider which order the payment belongs to.
  const payment = await fetcher.fetch(client, event.id)
  if (payment.kind === 'no-status') return SEND_AGAIN
  if (payment.kind === 'not-found') {
    writeLog(
      'warn',
      `billonce: the webhook got an event for ${event.id}, which the provider did not find. If it is a real payment, check the API key and its mode.`,
    )
    return DONE
  }
  if (source.needsOrder && payment.orderId === undefined) return DONE

  // The payment may be that of a try whose response was lost. Only the replay of that response can tell, because a
  // payment with the same order and price can also be a second one.
  let tries = await listTries(client, payment)
  if (payment.kind === 'captured' && !findTry(tries, payment))
    tries = await Promise.all(tries.map((entry) => resend(client, recent, entry, { isRepeated: false })))

  const paymentTry = findTry(tries, payment)
  if (paymentTry) return await updateTry(client, shared, paymentTry)

  // No try has this payment. Report it only once it is captured, and no open try can still turn out to have made it.
  if (payment.kind === 'unpaid') return DONE
  if (payment.kind !== 'captured') return chooseStatusForOpen(source, payment.kind === 'processing')
  if (tries.some(isDeliverable)) return SEND_AGAIN

  const { id, orderId, amount, currency } = payment
  try {
    await shared.onUnknownPayment({ id, orderId, amount, currency })
    return DONE
  } catch (error) {
    logError(`${describeCallbackError('onUnknownPayment', error)} The provider will send the event for ${id} again.`)
    return SEND_AGAIN
  }
}

/** Looks the try up if it can still be paid, and runs its handler if that is due. */
async function updateTry(client: ClientInternals, { recent, source }: Shared, stored: JournalEntry): Promise<Status> {
  const { calls, handlers, journal, settings } = client
  // The event announces a payment, so ask for its refunds at once instead of afterwards.
  const lookUp = isPayable(stored) ? await recent.lookUp(client, stored, 'reuse', 'concurrent') : undefined
  const entry = lookUp ? await journal.reread(stored) : stored

  if (isUnhandled(entry) && settings.handlers.has(entry.kind)) {
    // Wait for the whole run, because a host may freeze the process after the response. A handler that the look-up has
    // just run keeps its backoff. One that fails stays due in the journal, so the event need not come again.
    const run = handlers.request(entry, { isTried: false, skipsBackoff: lookUp === undefined })
    await raceDeadline(journal.clock, run.ended.promise, calls.createBudget().deadlineAtMs)
  }

  if (!lookUp || !isPayable(entry)) return DONE

  // A look-up from before this event may have missed what the event is about.
  const { result, isOld } = lookUp
  if (isOld || result.kind === 'no-status') return SEND_AGAIN

  return result.kind === 'in-progress' ? chooseStatusForOpen(source, result.progress === 'processing') : DONE
}

/**
 * A look-up can lag behind the event of a capture. But if the provider sends an event for every status, a payment can
 * rightly be processing, and its capture has an event of its own.
 */
function chooseStatusForOpen({ event }: WebhookSource, isProcessing: boolean): Status {
  return isProcessing && !event.when ? DONE : SEND_AGAIN
}

async function listTries({ journal }: ClientInternals, { orderId }: PaymentRef): Promise<readonly JournalEntry[]> {
  let operationId: string
  try {
    operationId = readOperationId(orderId)
  } catch {
    // No order of this journal can have that ID.
    return []
  }
  return await journal.findRevisions({ kind: 'charge', operationId })
}

function findTry(tries: readonly JournalEntry[], { id }: PaymentRef): JournalEntry | undefined {
  return tries.find((entry) =>
    entry.state === 'rejected' ? entry.rejection.formId === id : 'receipt' in entry && entry.receipt?.id === id,
  )
}

function isPayable(entry: JournalEntry): boolean {
  return (entry.state === 'accepted' && !entry.contradiction) || isPayableSession(entry)
}

function logError(error: unknown): void {
  writeLog('error', "billonce: the checkout's webhook failed:", error)
}
