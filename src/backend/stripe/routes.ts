/** The HTTP routes of `stripePayments`: requests from the browser, and Stripe's webhooks. */
import { JournalUnavailableError, UnreachableError } from '../../core/errors.ts'
import { readOperationId } from '../../core/model/key.ts'
import { readText } from '../../core/model/decode-text.ts'
import { parseReceived } from '../../core/model/parse-json.ts'
import { isJsonObject } from '../../core/model/json.ts'
import { errorResponse, HttpError, jsonResponse, readBody } from '../http.ts'
import { checkStripeSignature } from '../signature.ts'
import type { Answer } from './answer.ts'
import { parseIntent } from './intent.ts'
import { getField, getString } from './response.ts'
import { tryCheckOrder } from './order/input.ts'
import type { Order } from './order/input.ts'
import type { Orders } from './order/orders.ts'
import { parseReversal } from './refund/parse.ts'
import type { Refunds, WebhookResult } from './refund/refunds.ts'
import { parseSession } from './session.ts'

export interface RouteContext {
  readonly orders: Orders
  readonly refunds: Refunds
  readonly returnUrl: string
  readonly webhookSecrets: readonly string[]
  /** Returns the order, if the sender of the request may pay it. */
  readonly order: (id: string) => Promise<Order | undefined> | Order | undefined
  readonly onError: (error: unknown) => void
  /** Whether `start()` runs in this process, and so retries a callback that has failed. */
  readonly isStarted: boolean
}

const NOT_A_REQUEST = `The handler got something other than a Request.
In Express and node:http, use payments.handleNode.`

const WHERE_TO_MOUNT = `
Stripe signs the exact bytes of the body. Mount the payments above the line that reads bodies:
  app.use('/billing', payments.handleNode)
  app.use(express.json())
In a route of Next.js or Hono, call payments.handle(request) without request.json() or request.text() before it.`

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
    throw new HttpError(400, 'no-card', 'paymentMethod must be the id of a confirmation token or of a saved card.')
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
    const message = 'The webhookSecret is missing. Pass the one of this endpoint to stripePayments.'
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
  const object = getField(getField(event, 'data'), 'object')
  const account = getString(event, 'account') || undefined
  // An event only says which object to retrieve, because events arrive late, twice and out of order.
  const [intent, reversal] = [parseIntent(object) ?? parseSession(object), parseReversal(object)]
  let result: WebhookResult = reversal ? await refunds.refresh(reversal, account) : 'done'
  const order = intent && (await orders.refresh(intent, account))
  if (order?.answer?.status === 'checking') result = 'unclear'
  else if (order?.isCallbackDue) result = 'callback-due'
  // If a callback has failed and `start()` is not running to retry it, respond with 503, so that Stripe resends the
  // event.
  if (result === 'done' || (result === 'callback-due' && context.isStarted)) return ok({ received: true })
  const message = `The state of the ${reversal?.kind ?? 'intent'} is not known yet, or its callback has failed. Send this again.`
  throw new HttpError(503, 'checking', message)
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
