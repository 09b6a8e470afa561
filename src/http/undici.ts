/**
 * `billonce/undici`: a `fetch` for workers that send thousands of requests a second. It calls undici's `request`
 * directly, which takes a third of the CPU time of Node's `fetch`.
 */
import { constants, createBrotliDecompress, createGunzip, createInflate } from 'node:zlib'
import { pipeline } from 'node:stream'
import type { Duplex, Readable } from 'node:stream'
import { getGlobalDispatcher, request } from 'undici'
import type { Dispatcher } from 'undici'
import { assertKnownOptions } from '../core/util/option-readers.ts'
import { HTTP1_ONLY, sendPreferringHttp1 } from '../core/transport/http1.ts'
import { getRuntimeName } from '../core/transport/transport.ts'
import type { Transport } from '../core/transport/transport.ts'

export interface UndiciOptions {
  /**
   * For example an `Agent` with more connections, or a `ProxyAgent`. It must not retry requests. A `Pool` or a `Client`
   * also sends writes over HTTP/2, unless you create it with `allowH2: false`.
   * @default undici's global dispatcher
   */
  readonly dispatcher?: Dispatcher | undefined
}

/** zlib options that accept an empty body. By default, decompressing an empty body is an error. */
const MAY_BE_EMPTY = { finishFlush: constants.Z_SYNC_FLUSH }

/** We send no `Accept-Encoding`, but a server may compress its response anyway. */
const DECOMPRESSORS: Readonly<Record<string, () => Duplex>> = {
  gzip: () => createGunzip(MAY_BE_EMPTY),
  deflate: () => createInflate(MAY_BE_EMPTY),
  br: () => createBrotliDecompress({ finishFlush: constants.BROTLI_OPERATION_FLUSH }),
}
/** The `Response` constructor rejects a body with these statuses. */
const NULL_BODY_STATUSES = new Set([204, 205, 304])

/**
 * Creates a faster `fetch` for the client's `fetch` option. Requires the package `undici`, version 7 or newer.
 *
 * As with Node's `fetch`, the body is sent only once the connection is open, and never after its key has expired.
 * Writes use HTTP/1.1 if the server has it. Redirects are not followed.
 *
 * @example
 * const billing = createBillingClient({ ...options, fetch: undiciFetch() })
 */
export function undiciFetch(options: UndiciOptions = {}): typeof fetch {
  assertKnownOptions(options, ['dispatcher'], '')
  const { dispatcher } = options
  const transport: Transport = async (input, init, maySend, mayBeBare) => {
    const { url, method, headers, bytes, signal } = await toPlainRequest(input, init)
    const beforeSend = (): void => {
      if (!maySend()) throw new Error('It is too late to send this request.')
    }

    const hasBody = bytes.length > 0
    if (hasBody) headers['content-length'] = String(bytes.length)

    // Bun and Deno keep their own choice of protocol.
    const nodeDispatcher = getRuntimeName().startsWith('Node') ? (dispatcher ?? getGlobalDispatcher()) : undefined
    const outgoing = { url, method, hasBody, dispatcher: nodeDispatcher }

    return await sendPreferringHttp1(outgoing, beforeSend, async (isHttp1, beforeBody) => {
      const response = await request(url, {
        method,
        headers,
        // undici's documentation allows an async iterable, but its types do not.
        body: hasBody ? (yieldLazily(bytes, beforeBody) as unknown as Readable) : null,
        signal,
        ...(dispatcher && { dispatcher }),
        ...(isHttp1 && HTTP1_ONLY),
      })
      return await toResponse(response, mayBeBare)
    })
  }

  const plainFetch: typeof fetch = (input, init) => transport(input, init, () => true)
  return Object.assign(plainFetch, { transport })
}

async function toResponse(response: Dispatcher.ResponseData, mayBeBare: boolean | undefined): Promise<Response> {
  const { statusCode: status, body: raw } = response
  const decompress = DECOMPRESSORS[String(response.headers['content-encoding']).toLowerCase()]
  // An error in either stream destroys the other, and is thrown where the response is read.
  const body = decompress ? pipeline(raw, decompress(), () => {}) : raw

  const hasBody = !NULL_BODY_STATUSES.has(status)
  // A status above 599 is left to the `Response` constructor, which rejects it.
  if (mayBeBare && hasBody && status < 600) return toBareResponse(response, body)
  if (!hasBody) await raw.dump()
  const pairs = Object.entries(response.headers).map(([name, value]): [string, string] => [name, String(value)])
  return new Response(hasBody ? (body as unknown as ReadableStream) : null, { status, headers: pairs })
}

/** Has only what `mayBeBare` asks for, which saves the CPU time of a web stream and of `Headers`. */
function toBareResponse({ statusCode: status, headers }: Dispatcher.ResponseData, body: Readable): Response {
  // The iterator throws if the body is cut off or aborted, and ending it early closes the connection.
  const chunks = body[Symbol.asyncIterator]()
  return {
    ok: status < 300,
    status,
    // As in `Headers`, a value has no whitespace around it.
    headers: { get: (name: string) => headers[name]?.toString().trim() ?? null },
    body: { getReader: () => ({ read: () => chunks.next(), cancel: () => chunks.return?.() }) },
  } as unknown as Response
}

interface PlainRequest {
  readonly url: string | URL
  readonly method: string
  readonly headers: Record<string, string>
  readonly bytes: Uint8Array
  readonly signal: AbortSignal | null
}

async function toPlainRequest(input: string | URL | Request, init: RequestInit = {}): Promise<PlainRequest> {
  const { method = 'GET', signal = null } = init
  const body = init.body ?? ''
  if (typeof body === 'string' && !(input instanceof Request)) {
    const headers = Object.fromEntries(new Headers(init.headers))
    return { url: input, method, headers, bytes: Buffer.from(body), signal }
  }
  // `journaledFetch` passes on whatever an SDK sends, such as a `Request` or a file upload.
  const full = new Request(input, init)
  const bytes = new Uint8Array(await full.arrayBuffer())
  return {
    url: full.url,
    method: full.method,
    headers: Object.fromEntries(full.headers),
    bytes,
    // Use the caller's signal, because `full.signal` no longer receives its abort once `full` is garbage collected.
    signal: signal ?? (input instanceof Request ? input.signal : null),
  }
}

/**
 * Calls `beforeSend` when undici reads the body, which it does only after the connection has opened. A generator cannot
 * be read twice, so undici cannot resend the body.
 */
async function* yieldLazily(bytes: Uint8Array, beforeSend: () => void): AsyncGenerator<Uint8Array> {
  beforeSend()
  yield bytes
}
