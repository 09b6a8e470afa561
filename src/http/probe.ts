/**
 * Checks a billing API's CORS setup. It is separate from the client, so that it stays out of bundles that do not use
 * it.
 */
import { mustBe, throwInvalid } from '../core/errors.ts'

export interface ProbeOptions {
  /** The client's `baseUrl`. */
  readonly baseUrl: string
  /** The path of a write under `baseUrl`. @default `v1/charges` */
  readonly path?: string | undefined
  /**
   * The names of all request headers that the client sends, including those of the dialect and `credentials`. Case is
   * ignored.
   * @default `['Authorization', 'Content-Type', 'Idempotency-Key']`
   */
  readonly headers?: readonly string[] | undefined
  /**
   * The origin of your pages, such as `https://shop.example`. Set it to probe from outside a browser, for example in
   * CI. There the probe can read the CORS headers, which a browser hides.
   * @default the origin of the current page
   */
  readonly origin?: string | undefined
  /** The timeout of each request, in whole milliseconds from 1 to 2^31 - 1. @default 10,000 */
  readonly timeoutMs?: number | undefined
  /** Sends the probe's requests. @default the global `fetch` */
  readonly fetch?: typeof fetch | undefined
}

/** `unknown` means that the probe could not find out, for example because the browser hides it. */
export type ProbeAnswer = 'yes' | 'no' | 'unknown'

export interface ProbeReport {
  /** `true` if the probe found no problem. An `unknown` result is not a problem. */
  readonly ok: boolean
  /**
   * Whether the server responded at all. A 404 counts, because many servers have no GET route at the URL of a write.
   */
  readonly reachable: boolean
  /** `false` if the page and the server share an origin, so that CORS does not apply. */
  readonly crossOrigin: boolean
  /** Whether the server allows requests from this origin. */
  readonly originAllowed: ProbeAnswer
  /** Whether the preflight allows each of the request headers. */
  readonly headersAllowed: Readonly<Record<string, ProbeAnswer>>
  /**
   * Whether the page may read each of these response headers. In a browser, `unknown` if the response lacked the
   * header.
   */
  readonly headersExposed: Readonly<Record<'Date' | 'Retry-After' | 'Idempotent-Replayed', ProbeAnswer>>
  /** What to change on the server, one sentence per problem. Empty if `ok` is `true`. */
  readonly advice: readonly string[]
}

interface Probe {
  readonly fetch: typeof fetch
  readonly timeoutMs: number
  readonly url: string
  readonly origin: string
  readonly headers: readonly string[]
}
interface Findings extends Pick<ProbeReport, 'reachable' | 'originAllowed' | 'headersAllowed' | 'headersExposed'> {
  /** Whether the preflight was redirected, as far as the probe can see. */
  readonly isRedirected?: boolean
}

/** The maximum delay that timers support. */
const MAX_TIMER_MS = 2 ** 31 - 1

const RESPONSE_HEADERS = ['Date', 'Retry-After', 'Idempotent-Replayed'] as const

/**
 * Checks whether a server's CORS setup lets a browser send billonce's requests and read the responses. It has no side
 * effects (RFC 9110, 9.2.1): it sends only GET and, outside a browser, OPTIONS, without a body, a key or your
 * credentials. Each header under test gets the value `probe`.
 *
 * Run it in the browser, for example on a diagnostics page, or anywhere else with the `origin` option. Results that a
 * browser hides are `unknown`.
 *
 * @throws {InvalidInputError} an option is invalid; nothing was sent
 * @see https://fetch.spec.whatwg.org/#http-cors-protocol
 * @example
 * const report = await probeServer({ baseUrl: 'https://api.example.com', origin: 'https://shop.example' })
 * if (!report.ok) throw new Error(report.advice.join('\n'))
 */
export async function probeServer(options: ProbeOptions): Promise<ProbeReport> {
  const { probe, isPage } = readProbeOptions(options)
  const crossOrigin = probe.origin !== '' && new URL(probe.url).origin !== probe.origin
  const { isRedirected = false, ...findings } = await (isPage
    ? probeFromBrowser(probe)
    : probeFromServer(probe, crossOrigin))
  const advice = isMixedContent(probe)
    ? [`Pages of ${probe.origin} cannot send requests to an http URL. Use https in baseUrl.`]
    : !findings.reachable
      ? [`The server did not respond. Check baseUrl and the network${isPage ? CSP_ADVICE : ''}.`]
      : crossOrigin
        ? buildAdvice(probe, findings, isRedirected)
        : []
  return { ok: advice.length === 0, crossOrigin, ...findings, advice }
}

/** In a browser, a request that the CSP blocks looks like an unreachable server. */
const CSP_ADVICE = ', and whether the Content-Security-Policy of this page allows it (connect-src)'

/** The origin of an app in a web view, such as `capacitor://localhost`, for which `URL.origin` is missing. */
const APP_ORIGIN = /^(?!https?:)[a-z][a-z\d+.-]*:\/\/[\w.:-]+$/

const OPTION_NAMES = [
  'baseUrl',
  'fetch',
  'headers',
  'origin',
  'path',
  'timeoutMs',
] as const satisfies readonly (keyof ProbeOptions)[]

function readProbeOptions(options: ProbeOptions): { probe: Probe; isPage: boolean } {
  mustBe(typeof options === 'object' && options !== null, 'options', 'an object with a baseUrl')
  const stray = Object.keys(options).find((name) => !(OPTION_NAMES as readonly string[]).includes(name))
  // A misspelled option would silently fall back to the default.
  if (stray !== undefined) throwInvalid(stray, 'is not an option')

  const {
    headers = ['Authorization', 'Content-Type', 'Idempotency-Key'],
    path = 'v1/charges',
    timeoutMs = 10_000,
  } = options

  const isPage = typeof location !== 'undefined' && options.origin === undefined
  const origin = isPage ? location.origin : options.origin
  const base = readHttpUrl(options.baseUrl, 'baseUrl')
  if (origin !== undefined && !APP_ORIGIN.test(origin))
    mustBe(readHttpUrl(origin, 'origin').origin === origin, 'origin', 'an origin, such as https://shop.example')

  const isName = (name: unknown): boolean => typeof name === 'string' && /^[!#$%&'*+.^_`|~0-9A-Za-z-]+$/.test(name)
  mustBe(Array.isArray(headers) && headers.every(isName), 'headers', 'an array of header names')
  mustBe(options.fetch === undefined || typeof options.fetch === 'function', 'fetch', 'a function')
  // `AbortSignal.timeout` throws for any other value, which would be reported as an unreachable server.
  const isDelay = Number.isInteger(timeoutMs) && timeoutMs >= 1 && timeoutMs <= MAX_TIMER_MS
  mustBe(isDelay, 'timeoutMs', `a whole number of milliseconds from 1 to ${MAX_TIMER_MS}`)

  const send = options.fetch ?? ((...args: Parameters<typeof fetch>) => globalThis.fetch(...args))
  mustBe(typeof path === 'string' && isOnSameOrigin(path, base), 'path', 'a path under baseUrl')
  const root = base.href.endsWith('/') ? base.href : `${base.href}/`
  // As in a dialect, `/credits` is under `baseUrl`. A path that already begins with the base's own path stays as it is.
  const hasLeftRoot = path.startsWith('/') && !`${new URL(path, root).href}/`.startsWith(root)
  const url = new URL(hasLeftRoot ? `.${path}` : path, root).href
  return { probe: { url, origin: origin ?? '', headers, timeoutMs, fetch: send }, isPage }
}

/** Whether `path` resolves to the origin of `base`. Otherwise the probe would contact another server. */
function isOnSameOrigin(path: string, base: URL): boolean {
  try {
    return new URL(path, base).origin === base.origin
  } catch {
    return false
  }
}

function readHttpUrl(value: string, name: string): URL {
  try {
    const url = new URL(value)
    if (url.protocol === 'https:' || url.protocol === 'http:') return url
  } catch {
    // Reported below.
  }
  return throwInvalid(name, 'must be an absolute http(s) URL')
}

/**
 * A browser reveals only whether a request passed CORS, not why it failed. So send requests with different headers and
 * compare the results.
 */
async function probeFromBrowser(probe: Probe): Promise<Findings> {
  const plain = await tryFetch(probe, {})
  // A `no-cors` request needs no permission. Its response is opaque, but shows that the server is reachable.
  if (!plain && !(await tryFetch(probe, { mode: 'no-cors', redirect: 'follow' })))
    return createUnknownFindings(probe, { reachable: false })

  const withHeaders = (names: readonly string[]): RequestInit => ({
    headers: Object.fromEntries(names.map((name) => [name, 'probe'])),
  })
  const all = await tryFetch(probe, withHeaders(probe.headers))
  if (!plain && !all) {
    // Even a request without custom headers failed, so the origin is not allowed, at least for GET.
    return { ...createUnknownFindings(probe, { reachable: true }), originAllowed: 'no' }
  }

  const allowed = async (name: string): Promise<[string, ProbeAnswer]> => [
    name,
    all || (await tryFetch(probe, withHeaders([name]))) ? 'yes' : 'no',
  ]

  const response = all ?? plain
  // Every response has a `Date` header (RFC 9110, 6.6.1), so if we cannot read it, CORS does not expose it. The other
  // headers are optional, so their absence proves nothing.
  const exposed = RESPONSE_HEADERS.map((name) => [
    name,
    response?.headers.has(name) ? 'yes' : name === 'Date' ? 'no' : 'unknown',
  ])

  return {
    reachable: true,
    isRedirected: !all && isRedirect(plain),
    originAllowed: 'yes',
    headersAllowed: Object.fromEntries(await Promise.all(probe.headers.map(allowed))),
    headersExposed: Object.fromEntries(exposed) as Findings['headersExposed'],
  }
}

/** Sends the preflight that a browser would send, and reads the CORS headers directly. */
async function probeFromServer(probe: Probe, crossOrigin: boolean): Promise<Findings> {
  const { headers, origin } = probe
  const response = await tryFetch(probe, crossOrigin ? { headers: { origin } } : {})
  if (!response) return createUnknownFindings(probe, { reachable: false })
  if (!crossOrigin) return createUnknownFindings(probe, { reachable: true })

  const names = headers.map((name) => name.toLowerCase()).sort()
  const preflight = await tryFetch(probe, {
    method: 'OPTIONS',
    headers: { origin, 'access-control-request-method': 'POST', 'access-control-request-headers': names.join(',') },
  })

  const allowsOrigin = (from: Response | undefined): boolean => {
    const allowed = from?.headers.get('access-control-allow-origin')
    return allowed === '*' || allowed === origin
  }
  const isAllowed = createListMatcher(preflight, 'access-control-allow-headers')
  const isExposed = createListMatcher(response, 'access-control-expose-headers')
  // A preflight without a 2xx status allows nothing, whatever its headers say.
  const passes = preflight !== undefined && preflight.ok && allowsOrigin(preflight)

  return {
    reachable: true,
    isRedirected: isRedirect(preflight),
    originAllowed: passes && allowsOrigin(response) ? 'yes' : 'no',
    headersAllowed: Object.fromEntries(headers.map((name) => [name, passes && isAllowed(name) ? 'yes' : 'no'])),
    headersExposed: Object.fromEntries(
      RESPONSE_HEADERS.map((name) => [name, allowsOrigin(response) && isExposed(name) ? 'yes' : 'no']),
    ) as Findings['headersExposed'],
  }
}

/** Returns a test for whether a CORS header lists a name. `*` matches every name except `Authorization`. */
function createListMatcher(response: Response | undefined, header: string): (name: string) => boolean {
  const names = (response?.headers.get(header) ?? '').split(',').map((name) => name.trim().toLowerCase())
  return (name) => names.includes(name.toLowerCase()) || (names.includes('*') && name.toLowerCase() !== 'authorization')
}

/** Returns `undefined` if `fetch` throws. The error is dropped, because browsers do not put the cause in it. */
async function tryFetch({ fetch: send, timeoutMs, url }: Probe, init: RequestInit): Promise<Response | undefined> {
  try {
    const signal = AbortSignal.timeout(timeoutMs)
    const response = await send(url, {
      credentials: 'omit',
      cache: 'no-store',
      redirect: 'manual',
      signal,
      ...init,
    })
    await response.body?.cancel()
    return response
  } catch {
    return undefined
  }
}

/** In a browser, a redirect is opaque and has no status. */
function isRedirect(response: Response | undefined): boolean {
  return (
    response !== undefined && (response.type === 'opaqueredirect' || (response.status >= 300 && response.status < 400))
  )
}

/** Browsers block http requests from https pages, except to loopback addresses (W3C Mixed Content). */
function isMixedContent({ origin, url }: Probe): boolean {
  const { hostname, protocol } = new URL(url)
  const isLoopback = /^(127\.[\d.]+|\[::1\]|(.+\.)?localhost)$/.test(hostname)
  return origin.startsWith('https:') && protocol === 'http:' && !isLoopback
}

function createUnknownFindings({ headers }: Probe, { reachable }: { reachable: boolean }): Findings {
  return {
    reachable,
    originAllowed: 'unknown',
    headersAllowed: Object.fromEntries(headers.map((name) => [name, 'unknown'])),
    headersExposed: { Date: 'unknown', 'Retry-After': 'unknown', 'Idempotent-Replayed': 'unknown' },
  }
}

function buildAdvice({ headers, origin }: Probe, findings: Findings, isRedirected: boolean): string[] {
  const { originAllowed, headersAllowed, headersExposed } = findings
  const listMissing = (answers: Readonly<Record<string, ProbeAnswer>>): string =>
    Object.keys(answers)
      .filter((name) => answers[name] === 'no')
      .join(', ')

  if (isRedirected)
    return ['The preflight gets a redirect, which browsers do not follow. Set baseUrl to the redirect target.']
  if (originAllowed === 'no')
    return [
      `The server does not allow this origin. Respond to OPTIONS with a 2xx, and add this header to every response, even a 404 or 405: Access-Control-Allow-Origin: ${origin}`,
    ]

  const advice: string[] = []
  // If every header is blocked, the preflight itself probably fails. A browser does not show the difference.
  const isNoneAllowed = headers.length > 1 && headers.every((name) => headersAllowed[name] === 'no')
  if (listMissing(headersAllowed))
    advice.push(
      isNoneAllowed
        ? `Every preflight fails. Respond to OPTIONS with a 2xx, Access-Control-Allow-Origin: ${origin} and Access-Control-Allow-Headers: ${listMissing(headersAllowed)}`
        : `The preflight blocks request headers. Add to Access-Control-Allow-Headers: ${listMissing(headersAllowed)}`,
    )
  if (listMissing(headersExposed))
    advice.push(
      `Pages cannot read some response headers. Add to Access-Control-Expose-Headers: ${listMissing(headersExposed)}`,
    )
  return advice
}
