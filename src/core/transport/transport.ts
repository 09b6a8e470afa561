/** The last step of an exchange: passes a request to `fetch`, and reports the moment at which it is sent. */
import { fetchWithLazyBody } from '#lazy-body'

/**
 * Sends one request.
 *
 * @param maySend called just before the first byte is sent. If it returns `false`, nothing is sent and the promise
 *   rejects. A rejection without this call counts as proof that nothing was sent, so every code path has to call it
 * @param mayBeBare allows a partial `Response`, with only what `readResponse` uses. A wrapper that uses more, or gives
 *   the response to the application, must not pass this flag on
 */
export type Transport = (
  input: string | URL | Request,
  init: RequestInit | undefined,
  maySend: () => boolean,
  mayBeBare?: boolean,
) => Promise<Response>

/** Sends through the user's `fetch`, or through the global one, which is looked up for each request. */
export function createTransport(userFetch: (typeof fetch & { readonly transport?: Transport }) | undefined): Transport {
  // `undiciFetch()` brings its own transport, which calls `maySend` once the connection is open.
  if (userFetch?.transport) return userFetch.transport

  return async (input, init, maySend) => {
    const beforeSend = (): void => {
      if (!maySend()) throw new Error('It is too late to send this request.')
    }

    // Connecting can take so long that the idempotency key expires. Where the runtime allows it, check only when
    // `fetch` reads the body.
    const response = userFetch ? undefined : fetchWithLazyBody(getRuntimeName(), input, init, beforeSend)
    if (response) return await response

    // Otherwise this is the last moment at which we can stop the request.
    beforeSend()
    return await (userFetch ?? globalThis.fetch)(input, init)
  }
}

/** Runtimes whose `fetch` sends a request once. Tested: Node 26, Bun 1.3 to 1.5 (1.2 repeats requests), workerd. */
const SENDS_ONCE = /^(Node\.js|Bun\/(?!1\.[0-2]\.)|Cloudflare-Workers$)/

/** Whether this runtime's `fetch` may resend a request by itself. See `Runtime.maySendTwice`. */
export function maySendTwice(): boolean {
  return !SENDS_ONCE.test(getRuntimeName())
}

/** The runtime's user agent, such as `Node.js/24`. Empty in a browser, and under a DOM emulation such as jsdom. */
export function getRuntimeName(): string {
  return typeof location === 'undefined' && typeof navigator !== 'undefined' ? String(navigator.userAgent) : ''
}
