/** Lets pages on other origins use the routes (https://fetch.spec.whatwg.org/#http-cors-protocol). */
import { mustBe } from '../../core/errors.ts'

/** Chromium caches a preflight for two hours at most. */
const PREFLIGHT_MAX_AGE_SECONDS = 7200

/** @throws {InvalidInputError} an item is not an origin as a browser sends it, so it could never match */
export function readAllowedOrigins(given: readonly string[] | undefined = []): readonly string[] {
  mustBe(
    Array.isArray(given) && given.every(isOrigin),
    'allowedOrigins',
    "a list of origins such as 'https://shop.example', in lower case and without a path, a final slash or a wildcard",
  )
  return [...given]
}

/**
 * Answers the preflight of an allowed origin, and adds CORS headers to the responses of `handle`. The response names
 * the origin instead of `*`, because cookies are allowed: any site that may send them can pay in the customer's name.
 */
export async function handleWithCors(
  request: Request,
  allowedOrigins: readonly string[],
  handle: () => Promise<Response>,
): Promise<Response> {
  // Pass an argument that is not a `Request` straight to `handle`, which reports the mistake.
  if (allowedOrigins.length === 0 || !(request instanceof Request)) return await handle()
  const origin = request.headers.get('origin') ?? ''
  const isAllowed = allowedOrigins.includes(origin)
  const response = isAllowed && request.method === 'OPTIONS' ? answerPreflight(request) : await handle()
  response.headers.append('vary', 'Origin')
  if (isAllowed) {
    response.headers.set('access-control-allow-origin', origin)
    response.headers.set('access-control-allow-credentials', 'true')
    response.headers.set('access-control-expose-headers', 'Retry-After')
  }
  return response
}

function answerPreflight(request: Request): Response {
  const headers = {
    'access-control-allow-methods': 'GET, HEAD, POST',
    // The origin is trusted, so it may add its own headers, such as `Authorization` or `traceparent`.
    'access-control-allow-headers': request.headers.get('access-control-request-headers') ?? '',
    'access-control-max-age': String(PREFLIGHT_MAX_AGE_SECONDS),
  }
  return new Response(null, { status: 204, headers })
}

/**
 * Whether the value is an origin. It does not use `URL.origin`, which is missing for the custom schemes of apps in a
 * web view, such as `capacitor://localhost`.
 */
function isOrigin(value: unknown): boolean {
  if (typeof value !== 'string' || value.includes('*') || !URL.canParse(value)) return false
  const { protocol, host } = new URL(value)
  return host !== '' && value === `${protocol}//${host}`
}
