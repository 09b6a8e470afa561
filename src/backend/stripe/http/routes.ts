/** The HTTP routes of `stripePayments`: requests from the browser, and Stripe's webhooks. */
import { JournalUnavailableError, UnreachableError } from '../../../core/errors.ts'
import { readOperationId } from '../../../core/model/key.ts'
import { readText } from '../../../core/model/decode-text.ts'
import { parseReceived } from '../../../core/model/parse-json.ts'
import { isJsonObject } from '../../../core/model/json.ts'
import type { JsonValue } from '../../../core/model/json.ts'
import { errorResponse, HttpError, jsonResponse, readBody } from '../../http.ts'
import { checkStripeSignature } from '../../signature.ts'
import type { Answer } from '../answer.ts'
import { describeRejection } from '../api/api.ts'
import type { StripeApi } from '../api/api.ts'
import { INTENTS_PATH, SESSIONS_PATH } from '../entry.ts'
import { parseIntent, parseMetadata } from '../api/intent.ts'
import { getField, getString } from '../api/response.ts'
import { tryCheckOrder } from '../order/input.ts'
import type { Order } from '../order/input.ts'
import type { Orders } from '../order/orders.ts'
import { parseReversal } from '../refund/parse.ts'
import type { Refunds, WebhookResult } from '../refund/refunds.ts'
import type { Renewals } from '../renewals/renewals.ts'
import { parseSession } from '../api/session.ts'

export interface RouteContext {
  readonly orders: Orders
  readonly refunds: Refunds
  readonly renewals: Renewals | undefined
  readonly stripe: StripeApi
  readonly returnUrl: string
  readonly webhookSecrets: readonly string[]
  /** Returns the order, if the sender of the request may pay it. */
  readonly order: (id: string) => Promise<Order | undefined> | Order | undefined
  readonly onError: (error: unknown) => void
  /** Whether `start()` runs in this process, and so retries a callback that has failed. */
  readonly isStarted: boolean
}

/** The events that we handle, by the start of their type, and the path of their objects. */
const EVENT_PATHS: readonly (readonly [prefix: string, path: string])[] = [
  ['payment_intent.', INTENTS_PATH],
  ['checkout.session.', SESSIONS_PATH],
  ['refund.', 'v1/refunds'],
  ['charge.refund.', 'v1/refunds'],
  ['charge.dispute.', 'v1/disputes'],
]

const NOT_A_REQUEST = `The handler got something other than a Request.
In Express and node:http, use payments.handleNode.`

const WHERE_TO_MOUNT = `
Stripe signs the exact bytes of the body. Mount the handler before any body parser:
  app.use('/billing', payments.handleNode)
  app.use(express.json())
In a route of Next.js or Hono, call payments.handle(request) without request.json() or request.text() before it.
If your route needs the body too, pass a request.clone() that you made before reading it.`

/** Handles one request. Never rejects: errors go to `onError`, and the browser gets an error response and retries. */
export async function handleRequest(request: Request, context: RouteContext): Promise<Response> {
  const pathname = URL.canParse(request.url) ? new URL(request.url).pathname : request.url
  try {
    if (!(request instanceof Request)) throw new HttpError(500, 'no-request', NOT_A_REQUEST)
    if (request.method === 'OPTIONS' && request.headers.has('origin')) {
      const hint = `If ${JSON.stringify(request.headers.get('origin')?.slice(0, 100))} is your page, add it to allowedOrigins.`
      throw new HttpError(405, 'wrong-method', `This origin is not allowed.\n${hint}`)
    }
    const [, route] = /\/(charges|webhook)\/?$/.exec(pathname) ?? []
    // Some proxies decode the path, so an order ID may contain slashes here.
    const [, id] = /\/charges\/(.+?)\/?$/.exec(pathname) ?? []
    if (route === undefined && id === undefined) {
      // Accept a signed webhook on any path. A merchant who only uses Checkout has this one route, and may mount it
      // anywhere.
      if (request.method === 'POST' && request.headers.has('stripe-signature'))
        return await handleWebhook(request, context)
      // The browser tests its connection and the CORS settings with a HEAD request, so do not report that as an error.
      if (request.method === 'HEAD') return new Response(null, { status: 404 })
      throw new HttpError(404, 'unknown-path', 'This URL does not exist. Use …/charges, …/charges/{id} or …/webhook.')
    }
    const isStateRoute = id !== undefined && (route === undefined || request.method === 'GET')
    const method = isStateRoute ? 'GET' : 'POST'
    if (request.method !== method) throw new HttpError(405, 'wrong-method', `This URL only accepts ${method}.`)
    if (isStateRoute) return await handleState(id, new URL(request.url).searchParams, context)
    return route === 'charges' ? await handleCharge(request, context) : await handleWebhook(request, context)
  } catch (error) {
    if (!(error instanceof HttpError)) {
      context.onError(error)
      const [status, code] = error instanceof JournalUnavailableError ? [503, 'journal-unavailable'] : [500, 'internal']
      return errorResponse(status, code, 'The result is not known yet. Ask again.')
    }
    const { status, code, message } = error
    // The order ID stays out of the log, because it may be an e-mail address.
    const title = `${request.method} ${pathname.replace(/(?<=\/charges\/).*/, '…')} was answered with ${status} (${code})`
    // Any visitor can ask for an order that does not exist, so that is not worth reporting.
    if (code !== 'unknown-order') context.onError(new Error(`${title}: ${message}`))
    // Send only the first line of the message to the browser. The other lines are for the merchant's developers.
    return errorResponse(status, code, message.replace(/\n.*/s, ''))
  }
}

async function handleCharge(request: Request, context: RouteContext): Promise<Response> {
  // Require these two headers against CSRF: a form on another site cannot send them without a CORS preflight.
  if (!/^application\/json\b/i.test(request.headers.get('content-type') ?? ''))
    throw new HttpError(415, 'not-json', 'The content type must be application/json.')
  const tryKey = request.headers.get('idempotency-key') ?? ''
  if (!/^[!-~]{1,255}$/.test(tryKey))
    throw new HttpError(400, 'no-key', 'The header Idempotency-Key must have 1 to 255 visible characters.')
  const body = parseReceived(await readUtf8(request))
  if (!isJsonObject(body)) throw new HttpError(400, 'not-an-object', 'The body must be a JSON object.')
  const id = parseOrderId(body['operationId'])
  const given = await loadOrder(id, context)
  const token = getString(body, 'paymentMethod')
  if (body['amount'] !== 0 && !/^\w{1,255}$/.test(token))
    throw new HttpError(400, 'no-card', 'paymentMethod must be the ID of a confirmation token or of a saved card.')
  const card = { token, tryKey, returnUrl: given.returnUrl ?? context.returnUrl }
  const order = tryCheckOrder(given, Date.now())
  if ('error' in order) {
    context.onError(new Error(`order() returned an invalid order, and nothing was charged: ${order.error}`))
    return toResponse(id, await context.orders.ask(id, { kind: 'reject', code: 'not-possible', card }))
  }
  const { amount, currency } = order.terms
  const isShownPrice = body['amount'] === amount && getString(body, 'currency').toLowerCase() === currency
  const action = isShownPrice ? ({ kind: 'pay' } as const) : ({ kind: 'reject', code: 'price-changed' } as const)
  return toResponse(id, await context.orders.ask(id, { ...action, order, card }))
}

/** Responds with the state of an order, for a browser that returns from 3-D Secure or has lost a response. */
async function handleState(inPath: string, query: URLSearchParams, context: RouteContext): Promise<Response> {
  // A URL path cannot carry every ID, such as `..`, so the browser may send `/charges/-?id=…` instead.
  const id = inPath === '-' && query.has('id') ? parseOrderId(query.get('id')) : parseOrderId(inPath, decodePathId)
  const order = tryCheckOrder(await loadOrder(id, context), Date.now())
  const { answer } = await context.orders.run(id, { kind: 'find', order: 'error' in order ? undefined : order })
  // An unpaid order may be paid later, so a cached response would be wrong. Echo the query's `try` parameter, so that
  // the browser can detect a cached copy.
  const echo = query.get('try')
  return !answer || 'code' in answer
    ? ok({ id, status: 'failed', code: answer?.code ?? 'not-paid', try: echo })
    : toResponse(id, answer, echo ?? undefined)
}

async function handleWebhook(request: Request, context: RouteContext): Promise<Response> {
  const { webhookSecrets, orders, refunds } = context
  if (webhookSecrets.length === 0) {
    const message = "The webhookSecret is missing. Pass this endpoint's signing secret to stripePayments."
    throw new HttpError(500, 'no-webhook-secret', message)
  }
  const body = await readUtf8(request)
  const fault = await checkStripeSignature(body, request.headers.get('stripe-signature'), webhookSecrets, Date.now())
  if (fault) {
    const hint = 'Each endpoint at Stripe has its own webhookSecret, and so has `stripe listen`.'
    throw new HttpError(
      400,
      `signature-${fault.code}`,
      fault.why ?? `This was not signed with the webhookSecret.\n${hint}`,
    )
  }
  const event = parseReceived(body)
  // A thin event has its connected account in `context`, last in a path of accounts (https://docs.stripe.com/context).
  const account = getString(event, 'account') || getString(event, 'context').split('/').at(-1) || undefined
  const object = await loadEventObject(event, account, context.stripe)
  // An event only says which object to retrieve, because events arrive late, twice and out of order.
  const [intent, reversal] = [parseIntent(object) ?? parseSession(object), parseReversal(object)]
  const renewed = (await context.renewals?.handleEvent(event, account)) ?? 'done'
  let result: WebhookResult = reversal ? await refunds.refresh(reversal, account) : 'done'
  if (result !== 'unclear' && renewed !== 'done') result = renewed
  const order = intent && (await orders.refresh(intent, account))
  if (order?.answer?.status === 'checking') result = 'unclear'
  else if (order?.isCallbackDue) result = 'callback-due'
  // If a callback has failed and `start()` is not running to retry it, respond with 503, so that Stripe resends the
  // event.
  if (result === 'done' || (result === 'callback-due' && context.isStarted)) return ok({ received: true })
  const cause = result === 'unclear' ? 'Stripe gave no clear response about' : 'A callback has failed for'
  const message = `${cause} this ${reversal?.kind ?? (intent ? 'payment' : 'event')}. Send the event again.`
  throw new HttpError(503, 'checking', message)
}

/**
 * Returns the object that an event is about. It is retrieved if the event has only its ID, as a thin event does
 * (https://docs.stripe.com/event-destinations#thin-events), or has it in an API version that we cannot parse.
 *
 * @returns `undefined` for an event that does not concern us
 * @throws {HttpError} the object cannot be read. Stripe sends the event again, whereas a 200 could lose a dispute
 */
async function loadEventObject(
  event: JsonValue | undefined,
  account: string | undefined,
  stripe: StripeApi,
): Promise<JsonValue | undefined> {
  const snapshot = getField(getField(event, 'data'), 'object')
  // Old API versions leave `payment_intent` out of refunds and disputes, and we find the order by it.
  const isWholeReversal = parseReversal(snapshot) && getField(snapshot, 'payment_intent') !== undefined
  if (isWholeReversal || parseIntent(snapshot) || parseSession(snapshot)) return snapshot
  const type = getString(event, 'type').replace(/^v1\./, '')
  const [, collection] = EVENT_PATHS.find(([prefix]) => type.startsWith(prefix)) ?? []
  if (collection === undefined || isForeign(snapshot)) return undefined
  // Build the path from the ID. The secret key is never sent to a URL that an event names.
  const id = getString(getField(event, 'related_object'), 'id') || getString(snapshot, 'id')
  if (!/^\w+$/.test(id)) throw new HttpError(400, 'unreadable-event', 'The event does not have the ID of its object.')
  const path = `${collection}/${id}`
  const reply = await stripe.get(account, path)
  const object = reply.kind === 'http' && reply.status === 200 ? parseReceived(reply.body) : undefined
  if ((parseIntent(object) ?? parseSession(object) ?? parseReversal(object))?.id === id) return object
  const status = reply.kind === 'http' ? reply.status : undefined
  // A live Connect endpoint also gets test events, whose objects a live key cannot see
  // (https://docs.stripe.com/connect/webhooks).
  if (status === 404 && stripe.isLive && getField(event, 'livemode') === false) return undefined
  const why =
    status === 200
      ? `The response to GET /${path} is not that object.`
      : describeRejection({ method: 'GET', path }, reply)
  throw new HttpError(503, 'checking', `The object of this event could not be retrieved. Send the event again.\n${why}`)
}

/** Whether an incomplete snapshot has enough fields to show that its object belongs to none of our orders. */
function isForeign(snapshot: JsonValue | undefined): boolean {
  const [kind, metadata] = [getString(snapshot, 'object'), getField(snapshot, 'metadata')]
  if (kind !== 'payment_intent' && kind !== 'checkout.session') return !['', 'refund', 'dispute'].includes(kind)
  return isJsonObject(metadata) && !/^[\da-f-]{36}$/.test(parseMetadata(metadata).key)
}

async function loadOrder(id: string, context: RouteContext): Promise<Order> {
  const order = await context.order(id)
  if (!order) throw new HttpError(404, 'unknown-order', 'This order does not exist, or you may not pay it.')
  return order
}

/** @param echo the request's `try` parameter, which the response repeats while the order is open */
function toResponse(id: string, answer: Answer, echo?: string): Response {
  switch (answer.status) {
    case 'paid': {
      const { id: payment, amount, currency } = answer.payment
      return ok({ id, status: 'succeeded', payment, amount, currency })
    }
    case 'requires-action':
      return ok({ id, status: 'requires_action', nextAction: { url: answer.url }, try: echo })
    case 'processing':
      return ok({ id, status: 'processing', try: echo })
    case 'declined':
      return errorResponse(402, answer.code, 'The card was not charged. Try another one.')
    case 'refused':
      return errorResponse(422, answer.code, 'Nothing was charged.')
    case 'checking':
      return errorResponse(503, 'checking', 'It is not known yet whether this order was paid. Ask again.', {
        'retry-after': String((answer.retryAfterMs ?? 1000) / 1000),
      })
    default:
      throw new UnreachableError(answer)
  }
}

function ok(body: object): Response {
  return jsonResponse(200, JSON.stringify(body))
}

async function readUtf8(request: Request): Promise<string> {
  const read = readText(await readBody(request, WHERE_TO_MOUNT))
  if ('text' in read) return read.text
  throw new HttpError(415, 'not-utf-8', `The body must be in UTF-8. It looks like ${read.looksLike}.`)
}

/** Decodes the order ID in a path. Some proxies have decoded it already, so a bare `%` is kept as it is. */
function decodePathId(text: string): string {
  return decodeURIComponent(text.replaceAll(/%(?![\da-f]{2})/gi, '%25'))
}

function parseOrderId(given: unknown, decode: (text: string) => string = (text) => text): string {
  try {
    return readOperationId(typeof given === 'string' ? decode(given) : given)
  } catch {
    throw new HttpError(400, 'no-operation-id', 'operationId must be a string of 1 to 255 characters.')
  }
}
