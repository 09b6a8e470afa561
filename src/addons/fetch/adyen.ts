/**
 * Adyen's SDK takes an HTTP client instead of a `fetch`. This implements `ClientInterface` of @adyen/api-library 32.
 */
import { parseReceived } from '../../core/util/parse-json.ts'
import { isJsonObject } from '../../core/util/json.ts'

/** The second argument of Adyen's `Client`. */
export interface AdyenHttpClient {
  /** Sends one request, and resolves with the body of a 2xx response. */
  request(url: string, body: unknown, config: object, needsApiKey: boolean, options?: object): Promise<string>
}

interface Config {
  readonly apiKey?: string
  readonly username?: string
  readonly password?: string
  readonly connectionTimeoutMillis?: number
}

interface RequestOptions {
  readonly method?: string
  readonly headers?: Record<string, string>
  readonly params?: Record<string, string>
  readonly idempotencyKey?: string
}

/**
 * Creates an HTTP client for Adyen's SDK. It ignores the SDK's proxy and certificate settings and does not follow
 * redirects.
 *
 * @param fetch the `fetch` that `journaledFetch` returns
 * @param Exception the SDK's `HttpClientException`, which is thrown for any status other than 2xx
 */
export function adyenHttpClient(
  fetch: typeof globalThis.fetch,
  Exception: new (details: { message: string }) => Error,
): AdyenHttpClient {
  return {
    async request(url, body, config: Config, _needsApiKey, options: RequestOptions = {}) {
      const { method = 'POST', params, idempotencyKey } = options
      const headers = new Headers(options.headers)
      if (config.apiKey) headers.set('x-api-key', config.apiKey)
      else headers.set('authorization', `Basic ${btoa(`${config.username}:${config.password}`)}`)
      if (!headers.has('content-type')) headers.set('content-type', 'application/json')
      if (idempotencyKey) headers.set('idempotency-key', idempotencyKey)

      const response = await fetch(params ? `${url}?${String(new URLSearchParams(params))}` : url, {
        method,
        headers,
        body: method === 'GET' ? null : (body as BodyInit),
        redirect: 'manual',
        signal: config.connectionTimeoutMillis ? AbortSignal.timeout(config.connectionTimeoutMillis) : null,
      })
      const responseBody = await response.text()
      if (response.ok) return responseBody

      const json = parseReceived(responseBody)
      const apiError = isJsonObject(json) ? json : undefined
      const words = apiError?.['message']
      const details = {
        message: `HTTP Exception: ${response.status}. ${typeof words === 'string' ? words : response.statusText}`,
        statusCode: response.status,
        errorCode: apiError?.['errorCode'],
        responseHeaders: Object.fromEntries(response.headers),
        responseBody,
        apiError,
      }
      throw new Exception(details)
    },
  }
}
