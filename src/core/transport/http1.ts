/**
 * Sends writes over HTTP/1.1 in Node, except to servers that have only HTTP/2.
 *
 * A proxy retires a connection after some requests, nginx after 1,000
 * (https://nginx.org/en/docs/http/ngx_http_core_module.html#keepalive_requests). Over HTTP/2, that drops the writes
 * that are on their way. Each counts as an attempt that may have worked, so a decline of its retry ends as `unknown`.
 * undici's GOAWAY error does not prove "not sent", because undici 8.0.2 also gives it to processed requests. Over
 * HTTP/1.1, a connection carries one request at a time, and its last response announces the end.
 */
import { DAY_MS } from '../util/time.ts'

/**
 * With this option of a request, undici's `Agent` uses a separate pool of HTTP/1.1 connections. Only the option of the
 * constructor is documented (https://github.com/nodejs/undici/blob/v8.14.1/lib/dispatcher/agent.js).
 */
export const HTTP1_ONLY = { allowH2: false } as const

export interface UndiciRequest {
  readonly url: string | URL
  readonly method: string
  readonly hasBody: boolean
  /** The dispatcher that will send the request. Without one, the request is left as it is. */
  readonly dispatcher: object | undefined
}

/** The TLS alert of a server that has none of the offered protocols (https://www.rfc-editor.org/rfc/rfc7301#section-3.2). */
const ALPN_ALERT = 'ERR_SSL_TLSV1_ALERT_NO_APPLICATION_PROTOCOL'

/**
 * HTTP Version Not Supported, and what an AWS load balancer returns if its targets have only HTTP/2
 * (https://docs.aws.amazon.com/elasticloadbalancing/latest/application/load-balancer-troubleshooting.html#http-464-issues).
 */
const WRONG_VERSION_STATUSES = [505, 464]

/** The first frame that an HTTP/2 server sends (https://www.rfc-editor.org/rfc/rfc9113#section-3.4). */
// oxlint-disable-next-line no-control-regex
const SETTINGS_FRAME = /^\0\0.\x04/s

/**
 * A server may gain HTTP/1.1, so it is asked again. That is done seldom, because a server that rejects HTTP/1.1 only
 * after the handshake costs a write one attempt each time.
 */
const REMEMBER_MS = DAY_MS
const MAX_ORIGINS = 1000

/** When each origin last turned down HTTP/1.1, oldest first. A reset or a timeout says nothing about that. */
const turnedDownAtMs = new Map<string, number>()
let isWatching = false

/**
 * Sends a write over HTTP/1.1. If the server turns that down before anything was sent, sends the write at once with the
 * dispatcher's own protocols. If it does so later, only the next attempt uses them, so a body is never sent twice.
 *
 * @param beforeSend throws if it is too late to send
 * @param send sends the request, with `HTTP1_ONLY` if `isHttp1`, and calls `beforeBody` when undici reads the body
 */
export async function sendPreferringHttp1(
  request: UndiciRequest,
  beforeSend: () => void,
  send: (isHttp1: boolean, beforeBody: () => void) => Promise<Response>,
): Promise<Response> {
  // Without a body, the headers are the whole request, and undici does not say when it sends them. So such a request
  // counts as sent from here on. Otherwise a lost response would be reported as "not sent".
  if (!request.hasBody) beforeSend()

  const origin = findWriteOrigin(request)
  if (origin === undefined || hasTurnedDown(origin)) return await send(false, beforeSend)
  watchHandshakes()

  let isBodyRead = false
  try {
    const response = await send(true, () => {
      if (hasTurnedDown(origin)) throw new Error('The server has not agreed to HTTP/1.1.')
      isBodyRead = true
      beforeSend()
    })
    if (WRONG_VERSION_STATUSES.includes(response.status)) recordTurnedDown(origin)
    return response
  } catch (error) {
    // `fetch` wraps undici's error. An error of the HTTP/1.1 parser has the bytes that it could not read as `data`.
    const { code, data } = Object(Object(error).cause ?? error) as { code?: unknown; data?: unknown }
    if (code === ALPN_ALERT || SETTINGS_FRAME.test(String(data))) recordTurnedDown(origin)

    const isUnsent = request.hasBody ? !isBodyRead : code === ALPN_ALERT
    if (isUnsent && hasTurnedDown(origin)) return await send(false, beforeSend)
    throw error
  }
}

/** @returns `undefined` if the request keeps the dispatcher's own protocols */
function findWriteOrigin({ url, method, dispatcher }: UndiciRequest): string | undefined {
  // The `MockAgent` of undici 8.0.2 finds no mock for a request with `HTTP1_ONLY`, and sends it to the real server.
  if (!dispatcher || 'isMockActive' in dispatcher || method === 'GET') return undefined

  const { origin, protocol } = new URL(url)
  return protocol === 'https:' ? origin : undefined
}

interface Connected {
  readonly connectParams: { readonly protocol: string; readonly host: string }
  readonly socket: { readonly alpnProtocol?: string | false | null }
}

/**
 * Some servers with only HTTP/2 send no alert, and just agree on no protocol. So does a server that knows no ALPN, but
 * that one never chooses HTTP/2 either. undici reports a connection before it reads a body for it
 * (https://undici.nodejs.org/#/docs/api/DiagnosticsChannel?id=undiciclientconnected).
 */
function watchHandshakes(): void {
  if (isWatching) return
  isWatching = true

  globalThis.process?.getBuiltinModule?.('node:diagnostics_channel').subscribe('undici:client:connected', (message) => {
    const { connectParams, socket } = message as Connected
    if (socket.alpnProtocol === false) recordTurnedDown(`${connectParams.protocol}//${connectParams.host}`)
  })
}

function hasTurnedDown(origin: string): boolean {
  return Date.now() - (turnedDownAtMs.get(origin) ?? -Infinity) < REMEMBER_MS
}

function recordTurnedDown(origin: string): void {
  turnedDownAtMs.delete(origin)
  turnedDownAtMs.set(origin, Date.now())

  const [oldest] = turnedDownAtMs.keys()
  if (oldest && turnedDownAtMs.size > MAX_ORIGINS) turnedDownAtMs.delete(oldest)
}
