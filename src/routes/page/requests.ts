/** Routes and checks the requests of a checkout page, for `checkoutRoutes` and `stripePayments`. */
import { JournalUnavailableError } from '../../core/errors.ts'
import { readText } from '../../core/util/decode-text.ts'
import { isJsonObject } from '../../core/util/json.ts'
import type { JsonObject } from '../../core/util/json.ts'
import { readOperationId } from '../../core/model/operation/key.ts'
import { parseReceived } from '../../core/util/parse-json.ts'
import { roundNearWhole } from '../../core/model/operation/money.ts'
import { errorResponse, HttpError, readBody } from '../http.ts'
import type { BodyLimit } from '../http.ts'
import { toStateResponse } from './responses.ts'
import type { PageAnswer } from './responses.ts'

export interface RouteHandlers {
  /** What the manual calls the object that has `handle`, for error messages. */
  readonly name: string
  readonly handleCharge: () => Promise<Response>
  /** Returns the state of an order, for a browser that returns from 3-D Secure or has lost a response. */
  readonly findState: (id: string) => Promise<PageAnswer | undefined>
  /** Only Stripe has this route. */
  readonly handleWebhook?: () => Promise<Response>
  readonly onError: (error: unknown) => void
}

/** Handles one request. Never rejects: errors go to `onError`, and the browser gets an error response and retries. */
export async function routeRequest(request: Request, handlers: RouteHandlers): Promise<Response> {
  const pathname = URL.canParse(request.url) ? new URL(request.url).pathname : request.url
  try {
    return await dispatch(request, pathname, handlers)
  } catch (error) {
    if (!(error instanceof HttpError)) {
      handlers.onError(error)
      const [status, code] = error instanceof JournalUnavailableError ? [503, 'journal-unavailable'] : [500, 'internal']
      return errorResponse(status, code, 'The result is not known yet. Ask again.')
    }

    const { status, code, message } = error
    // The order ID stays out of the log, because it may be an e-mail address.
    const title = `${request.method} ${pathname.replace(/(?<=\/charges\/).*/, '…')} was answered with ${status} (${code})`
    // Any visitor can ask for an order that does not exist, so that is not worth reporting.
    if (code !== 'unknown-order') handlers.onError(new Error(`${title}: ${message}`))

    // Send only the first line of the message to the browser. The other lines are for the merchant's developers.
    return errorResponse(status, code, message.replace(/\n.*/s, ''))
  }
}

async function dispatch(request: Request, pathname: string, handlers: RouteHandlers): Promise<Response> {
  const { name, handleCharge, findState, handleWebhook } = handlers
  if (!(request instanceof Request)) {
    const hint = `In Express and node:http, use ${name}.handleNode.`
    throw new HttpError(500, 'no-request', `The handler got something other than a Request.\n${hint}`)
  }
  if (request.method === 'OPTIONS' && request.headers.has('origin')) {
    const hint = `If ${JSON.stringify(request.headers.get('origin')?.slice(0, 100))} is your page, add it to allowedOrigins.`
    throw new HttpError(405, 'wrong-method', `This origin is not allowed.\n${hint}`)
  }

  const handlePost = /\/charges\/?$/.test(pathname) ? handleCharge : /\/webhook\/?$/.test(pathname) && handleWebhook
  // Some proxies decode the path, so an order ID may contain slashes here.
  const [, inPath] = /\/charges\/(.+?)\/?$/.exec(pathname) ?? []
  if (handlePost && request.method === 'POST') return await handlePost()
  if (inPath !== undefined && request.method === 'GET') {
    const query = new URL(request.url).searchParams
    // A URL path cannot carry every ID, such as `..`, so the browser may send `/charges/-?id=…` instead.
    const id = inPath === '-' && query.has('id') ? parseOrderId(query.get('id')) : parseOrderId(inPath, decodePathId)
    return toStateResponse(id, await findState(id), query.get('try'))
  }
  if (handlePost || inPath !== undefined)
    throw new HttpError(405, 'wrong-method', `This URL only accepts ${handlePost ? 'POST' : 'GET'}.`)

  // Accept a signed webhook on any path. A merchant who only uses Stripe Checkout has this one route, and may mount it
  // anywhere.
  if (handleWebhook && request.method === 'POST' && request.headers.has('stripe-signature'))
    return await handleWebhook()

  // The browser tests its connection and the CORS settings with a HEAD request, so do not report that as an error.
  if (request.method === 'HEAD') return new Response(null, { status: 404 })
  const paths = handleWebhook ? '…/charges, …/charges/{id} or …/webhook' : '…/charges or …/charges/{id}'
  throw new HttpError(404, 'unknown-path', `This URL does not exist. Use ${paths}.`)
}

/**
 * Reads the order's ID, the page's key and the body of `POST …/charges`.
 *
 * @throws {HttpError} the request is malformed
 */
export async function readTryRequest(
  request: Request,
  readJson: (limit: BodyLimit) => Promise<string> | string,
): Promise<{ readonly id: string; readonly tryKey: string; readonly body: JsonObject }> {
  // Require these two headers against CSRF: a form on another site cannot send them without a CORS preflight.
  if (!/^application\/json\b/i.test(request.headers.get('content-type') ?? ''))
    throw new HttpError(415, 'not-json', 'The content type must be application/json.')
  const tryKey = request.headers.get('idempotency-key') ?? ''
  if (!/^[!-~]{1,255}$/.test(tryKey))
    throw new HttpError(400, 'no-key', 'The header Idempotency-Key must have 1 to 255 visible characters.')
  // Any visitor can send this body, and parsed JSON can take 25 times its size. The largest token has 16 kB.
  const body = parseReceived(await readJson('100 kB'))
  if (!isJsonObject(body)) throw new HttpError(400, 'not-an-object', 'The body must be a JSON object.')

  const amount = roundNearWhole(body['amount'] ?? null)
  return { id: parseOrderId(body['operationId']), tryKey, body: { ...body, amount } }
}

/** @param advice how to fix a body that other middleware has already read */
export async function readUtf8(request: Request, advice: string, limit?: BodyLimit): Promise<string> {
  const text = readText(await readBody(request, advice, limit))
  if (text === undefined) throw new HttpError(415, 'not-utf-8', 'The body is not text in UTF-8. Send it in UTF-8.')
  return text
}

/** @throws {HttpError} the user's `order` has denied access */
export function requireOrder<Order>(order: Order | null | undefined): Order {
  if (!order) throw new HttpError(404, 'unknown-order', 'This order does not exist, or you may not pay it.')
  return order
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
