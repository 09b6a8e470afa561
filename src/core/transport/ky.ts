/** ky's part of a client's exchange: it builds the request, and retries a read. */
import ky, { isHTTPError } from 'ky'
import type { Options } from 'ky'
import type { Requester } from './exchange.ts'

/** ky must not retry a write: the journal has to record each attempt, and the key may have expired meanwhile. */
const WRITE: Options = { timeout: false, retry: 0, throwHttpErrors: false }

/** Two retries, both within the timeout of the exchange. */
const READ: Options = {
  timeout: false,
  // By itself, ky retries only the network errors whose messages it knows, and so none of `undiciFetch`.
  retry: { limit: 2, shouldRetry: ({ error }) => (isHTTPError(error) ? undefined : true) },
  // ky retries only what it throws. Every other response has to reach the caller with its body.
  throwHttpErrors: (status) => status >= 500,
}

/** A read whose last response is a 5xx rejects. */
export const requestWithKy: Requester = async (url, { method, signal }, sendOnce) => {
  let response!: Response

  // ky rejects a response that is no `Response`, as from `undiciFetch`, a mock or a native client. It also reads up to
  // 10 MB of a 5xx before it retries. So it gets only what it decides by.
  const fetchForKy = async (request: Request): Promise<unknown> => {
    response = await sendOnce(request)
    const { ok, status, headers } = response
    return { ok, status, headers, [Symbol.toStringTag]: 'Response' }
  }

  const options: Options = { ...(method === 'GET' ? READ : WRITE), method, fetch: fetchForKy as typeof fetch }
  // ky needs the signal only to end its waits between retries. Expo 57 has `AbortSignal.any` but no `throwIfAborted`,
  // and with a signal ky would throw there before every read.
  if (method === 'GET' && 'throwIfAborted' in signal) options.signal = signal

  await ky(url, options)
  return response
}
