/**
 * Sends a request body as a lazy stream: if `fetch` never read the stream, the body was provably not sent. Only Node
 * and Bun can do this, so browsers get lazy-body-browser.ts instead (`#lazy-body` in package.json).
 */
import type { Bytes } from './response.ts'

/**
 * Runtimes whose `fetch` reads a streamed body only once the connection is open. Tested: Node 26, Bun 1.3 to 1.5.
 * Bun 1.2 and Deno are excluded, because they would send a stream with chunked encoding.
 */
const READS_BODY_LAZILY = /^(Node\.js|Bun\/(?!1\.[0-2]\.))/

/** The global `fetch` when this module was loaded. A mock or a spy may replace it later. */
const fetchAtStart: unknown = globalThis.fetch

/**
 * Sends a request with its string body as a byte stream. Node reads the stream only once the connection is open. So
 * `beforeSend` can check the clock after a wait in which the machine may have slept, and a body that was never read was
 * never sent. Node also reads a stream only once, whereas it resends a string by itself after a 421.
 *
 * Over HTTP/2, and in Bun, the headers are sent just before the body is read. That is harmless, because a request that
 * lacks the body announced by `Content-Length` is malformed (RFC 9113, 8.1.1). With an empty body the headers alone are
 * a complete request, so this function does not handle empty bodies.
 *
 * @param beforeSend throws if it is too late to send
 * @returns `undefined` if the global `fetch` cannot do this, or the body is empty. `beforeSend` was not called then
 */
export function fetchWithLazyBody(
  runtimeName: string,
  input: string | URL | Request,
  init: RequestInit | undefined,
  beforeSend: () => void,
): Promise<Response> | undefined {
  const text = init?.body
  if (
    typeof text !== 'string' ||
    text === '' ||
    !READS_BODY_LAZILY.test(runtimeName) ||
    !isNativeFetch(globalThis.fetch)
  )
    return undefined

  encoder ??= new TextEncoder()
  const bytes = encoder.encode(text)
  const length = String(bytes.length)

  const given = init?.headers ?? {}
  let headers: HeadersInit
  // `fetch` copies the headers anyway, so avoid building a `Headers` object unless the given headers may already
  // contain a `Content-Length` that has to be replaced.
  if (Symbol.iterator in given || Object.keys(given).some((name) => /^content-length$/i.test(name))) {
    headers = new Headers(given)
    headers.set('content-length', length)
  } else headers = { 'content-length': length, ...given }

  const body = createLazyStream(() => bytes, beforeSend)
  // `fetch` tees the body, in case it has to send it again (Fetch standard, "HTTP-network-or-cache fetch"). Replace
  // `tee` with a cheaper version: the built-in one creates two more streams and copies between them, which takes a
  // seventh of a request's CPU time.
  body.tee = () => [createLazyStream(() => new TextEncoder().encode(text), beforeSend), body]

  const late: RequestInit & { duplex: 'half' } = { duplex: 'half', ...init, body, headers }
  return globalThis.fetch(input, late)
}

let encoder: TextEncoder | undefined

/**
 * Creates a stream that calls `beforeSend` when it is first read. Enqueuing detaches the `ArrayBuffer` that `getBytes`
 * returns, so two streams cannot share it.
 */
function createLazyStream(getBytes: () => Bytes, beforeSend: () => void): ReadableStream<Bytes> {
  return new ReadableStream({
    type: 'bytes',
    pull(controller) {
      beforeSend()
      controller.enqueue(getBytes())
      controller.close()
    },
  })
}

/**
 * Whether this is the runtime's own `fetch`. Any other must get the body as a string: a polyfill would send "[object
 * ReadableStream]", and a wrapper may read the body twice, to log it or to repeat a request with a new token.
 *
 * A wrapper that was installed before this module was loaded can have the same name and length, so the source decides.
 * Node's loads undici (lib/internal/bootstrap/web/exposed-window-or-worker.js in https://github.com/nodejs/node), and
 * Bun's is native code. If a later version differs, only the proof of "not sent" is lost.
 */
export function isNativeFetch(current: typeof fetch): boolean {
  if (current !== fetchAtStart || current.name !== 'fetch') return false
  return /internal\/deps\/undici|^function fetch\(\) \{\s*\[native code]/.test(
    Function.prototype.toString.call(current),
  )
}
