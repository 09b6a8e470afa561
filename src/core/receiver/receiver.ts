/**
 * The server at the other end of a client: the facts of its dialect, the login, one exchange, and what the reply means. A
 * file that is handed a `Receiver` cannot write anything down.
 */
import ky from 'ky'
import { InvalidInputError, refuse } from '../errors.ts'
import { spentAttemptOf } from '../model/entry.ts'
import type { HoldReason, JournalEntry, StoredRequest } from '../model/entry.ts'
import type { Evidence } from '../model/evidence.ts'
import type { AnyWriteDefinition } from '../model/operation.ts'
import { isJsonObject, isWellFormed, readHeaders } from '../model/values.ts'
import type { LostReply, Reply, Verdict } from '../model/verdict.ts'
import { bytesOf, DONE, firstOf } from '../runtime.ts'
import type { Clock, Runtime } from '../runtime.ts'
import type { Dialect } from './dialect.ts'

export interface CredentialsRequest {
  /** The scope of the entry that is to be sent. */
  readonly scope: string
  /** The attempt that is about to be made, from 1. */
  readonly attempt: number
  /**
   * Status of the previous reply, such as 401 when a token expired; absent at the first attempt and after a lost reply.
   */
  readonly previousStatus?: number
}

export interface Credentials {
  /** The scope that these belong to. If the entry has another scope, nothing is sent. */
  readonly scope: string
  /** Such as `authorization`; never the key header or the content type. */
  readonly headers: Readonly<Record<string, string>>
}

export type AskForCredentials = (request: CredentialsRequest) => Credentials | Promise<Credentials>

/** The headers for the next request, or why there are none. */
export type Login = { readonly headers: Readonly<Record<string, string>> } | { readonly held: HoldReason }

/** The result of a look-up. */
export type LookUpAnswer = Evidence | { readonly found: 'unclear' }

export interface ReceiverSettings {
  readonly baseUrl: string
  /** Whether the user gave the receiver an id. Otherwise its address is the id. */
  readonly endpointNamed: boolean
  readonly credentials: AskForCredentials
  /** The credentials are constant, so no function is asked for them. */
  readonly hasFixedCredentials: boolean
  /** The dialect of new entries. */
  readonly dialect: Dialect
  /** The same, and older ones for entries that were sent under them. */
  readonly dialects: readonly Dialect[]
  readonly writes: readonly AnyWriteDefinition[]
  readonly policy: { readonly attemptTimeoutMs: number }
  readonly fetch: typeof fetch | undefined
}

/** The facts of one kind of write at this receiver. */
export interface Facts {
  readonly keyed: boolean
  readonly keepsRejections: boolean
  readonly repeats: readonly string[] | undefined
  readonly longestRequestMs: number
  readonly window: { readonly lengthMs: number; readonly marginMs: number }
}

const UNCLEAR = { found: 'unclear' } as const

export class Receiver {
  readonly settings: ReceiverSettings
  readonly runtime: Runtime & Clock
  /** Definitions by kind: the library's own, those of the options, and those of `write` calls. */
  readonly definitions: Map<string, AnyWriteDefinition>
  readonly #facts = new Map<string, Facts>()
  readonly #wire: Wire
  /** Why there were no credentials the last time. */
  #loginFault: string | undefined

  constructor(settings: ReceiverSettings, runtime: Runtime & Clock, closing: AbortSignal) {
    const { baseUrl, policy, writes } = settings
    this.settings = settings
    this.runtime = runtime
    this.definitions = new Map(writes.map((write) => [write.kind, write]))
    this.#wire = { baseUrl, timeoutMs: policy.attemptTimeoutMs, runtime, closing, inFlight: new Set() }
  }

  /** The facts for new entries. A dialect is pure, so it is asked once. */
  factsOf(kind: string): Facts {
    const { dialect, policy } = this.settings
    const facts = this.#facts.get(kind) ?? {
      keyed: dialect.takesKey(kind),
      keepsRejections: dialect.keepsRejections(kind),
      repeats: dialect.repeats?.(kind),
      longestRequestMs: Math.max(dialect.longestRequestMs, policy.attemptTimeoutMs),
      window: { lengthMs: keyWindowMs(dialect, kind), marginMs: windowMarginMs(dialect) },
    }
    this.#facts.set(kind, facts)
    return facts
  }

  /** The dialect under which an entry was made, if this client has it. */
  dialectOf({ dialect: { name, version } }: Pick<JournalEntry, 'dialect'>): Dialect | undefined {
    return this.settings.dialects.find((dialect) => dialect.name === name && dialect.version === version)
  }

  /**
   * Asks for the credentials of an entry's next request; resolves in bounded time and never rejects. They are never stored.
   * Their scope must be the entry's, so that nobody pays another's bill.
   */
  async logIn(entry: JournalEntry): Promise<Login> {
    /** Timeout of the user's `credentials` function. */
    const LONGEST_LOGIN_MS = 10_000
    const { settings, runtime } = this
    const previousStatus = entry.attempts.at(-1)?.status
    const request: CredentialsRequest = {
      scope: entry.scope,
      attempt: entry.attemptsBegun + 1,
      ...(previousStatus === undefined ? {} : { previousStatus }),
    }
    const asked = (async (): Promise<Login> => {
      const { scope, headers } = Object(await settings.credentials(request)) as Partial<Credentials>
      if (scope === undefined) refuse('credentials', 'must return { scope, headers }')
      if (scope !== request.scope) return { held: 'other-login' }
      // Fixed credentials were checked with the options.
      if (settings.hasFixedCredentials && headers) return { headers }
      return { headers: readHeaders(headers, entry.request.keyHeader.name, 'credentials') }
    })()
    try {
      // Fixed credentials need no timeout.
      if (settings.hasFixedCredentials) return await asked
      const inTime = await firstOf(runtime, asked, runtime.monotonicMs() + LONGEST_LOGIN_MS)
      return inTime ?? refuse('credentials', 'did not answer within 10 s')
    } catch (error) {
      this.#loginFault = faultOf('credentials', error)
      return { held: 'no-credentials' }
    }
  }

  /** Why an entry has no credentials, as far as this client knows. Never holds a secret. */
  loginHint(entry: JournalEntry): string | undefined {
    return 'reason' in entry && entry.reason === 'no-credentials' ? this.#loginFault : undefined
  }

  /** Sends the stored request of an entry once. Its attempt has to be on record. Never rejects. */
  attempt(
    entry: JournalEntry,
    freshHeaders: Exchange['freshHeaders'],
    mayLeave: () => boolean,
  ): Promise<Reply | 'not-sent'> {
    // Browsers limit the bytes of `keepalive` requests, and other scripts share the limit. A request beyond it fails like a
    // lost connection. So after a lost connection, the next attempt does without `keepalive`.
    const mayOutlive = entry.attempts.at(-2)?.why !== 'network'
    const spent = spentAttemptOf(entry)
    const keyHeader = (spent && this.dialectOf(entry)?.keyHeader(`${entry.key}.${spent}`)) || entry.request.keyHeader
    const request = { ...entry.request, keyHeader: entry.keyed ? keyHeader : null }
    return send(this.#wire, { request, freshHeaders, mayOutlive, mayLeave })
  }

  /** Sends any other request. Never rejects. */
  send(exchange: Exchange): Promise<Reply | 'not-sent'> {
    return send(this.#wire, exchange)
  }

  /** Gives up the requests in flight. Their replies count as lost. */
  hangUp(): void {
    for (const drop of this.#wire.inFlight) drop()
  }

  /**
   * Reads the verdict of a reply. If the dialect or the definition throws, or returns something that a journal cannot
   * store, the verdict is `unclear` and the entry stays open.
   */
  verdictOf(entry: JournalEntry, reply: Reply): Verdict {
    if (reply.kind === 'lost') return { kind: 'unclear', why: reply.why }
    const { key, expected, operationId } = entry
    const definition = this.definitions.get(entry.kind)
    try {
      const said = definition && this.dialectOf(entry)?.classify(reply, { definition, key, expected, operationId })
      // Converted to JSON and back, so that the caller gets the same value as after a restart.
      const verdict = JSON.parse(JSON.stringify(said)) as Verdict
      if (isKeepable(verdict)) return verdict
    } catch {
      // Unclear, as said above.
    }
    return { kind: 'unclear', why: 'not-a-receipt' }
  }

  /**
   * Asks the receiver whether it has applied an entry.
   *
   * @throws {InvalidInputError} the dialect has no look-up
   */
  async lookUp(entry: JournalEntry, askAt?: string): Promise<LookUpAnswer> {
    const dialect = this.dialectOf(entry)
    const definition = this.definitions.get(entry.kind)
    if (!dialect?.lookUp || !definition) return refuseNoLookUp()
    // The receiver took no key for this write, so it cannot be found by its key.
    if (!entry.keyed) return UNCLEAR
    const path = askAt ?? dialect.lookUp.path({ ...entry, path: entry.request.path })
    if (path === undefined) return UNCLEAR
    const at = await this.logIn(entry)
    if ('held' in at) return UNCLEAR
    const askedAtMs = this.runtime.moment()
    const { headers } = entry.request
    const request = { method: 'GET', path, body: null, contentType: null, keyHeader: null, headers }
    const reply = await this.send({ request, freshHeaders: at.headers })
    if (reply === 'not-sent' || reply.kind === 'lost') return UNCLEAR
    const { key, expected, operationId } = entry
    const finding = dialect.lookUp.read(reply, { definition, key, expected, operationId })
    if (finding.found !== 'unclear') return { source: 'look-up', atMs: askedAtMs(), ...finding }
    return finding.askAt && !askAt ? await this.lookUp(entry, finding.askAt) : finding
  }

  /** A hint for the developer when an entry has no reply yet. */
  hintOf(entry: JournalEntry): string | undefined {
    const { networkCode, status, why } = entry.attempts.at(-1) ?? {}
    if (why === 'redirect') {
      return `The server answered with a redirect${status ? ` (${status})` : ''}, which is never followed: check baseUrl.`
    }
    if (networkCode) return `The last attempt had no reply: ${networkCode}.`
    if (why && status) return `The last reply was not clear: ${why} (${status}).`
    const origin = this.runtime.origin()
    const isNetworkOnly = entry.attempts.length > 1 && entry.attempts.every((attempt) => attempt.why === 'network')
    if (origin === undefined || !isNetworkOnly || this.settings.baseUrl.startsWith(`${origin}/`)) return undefined
    return `No attempt had a reply. Check with probeReceiver that the receiver allows this page, and ${entry.request.keyHeader.name} in Access-Control-Allow-Headers.`
  }
}

function isKeepable(verdict: Verdict): boolean {
  if ('receipt' in verdict) {
    const { id, reply } = verdict.receipt
    return typeof id === 'string' && id !== '' && isWellFormed(id) && isJsonObject(reply)
  }
  if (verdict.kind !== 'refused') return true
  const { kind, behindKey, status } = verdict.rejection
  return (kind === 'declined' || kind === 'invalid') && typeof behindKey === 'boolean' && typeof status === 'number'
}

/** The fault of a function that the user gave. A foreign error may quote a secret, so only its name is kept. */
export function faultOf(name: string, error: unknown): string {
  return error instanceof InvalidInputError ? error.message : `${name} threw: ${Object(error).name}.`
}

export function refuseNoLookUp(): never {
  return refuse('lookUp', 'must be given: the dialect has no look-up')
}

const HOUR_MS = 3_600_000
/** For receivers that do not publish how long they remember a key. */
const UNPUBLISHED_RETENTION_MS = 12 * HOUR_MS

/** Taken off the time that the receiver remembers a key: a request may arrive late, and two clocks differ. */
export function windowMarginMs({ windowMarginMs: marginMs = HOUR_MS, longestRequestMs }: Dialect): number {
  return Math.max(marginMs, longestRequestMs)
}

/** How long after its start a key may still be sent. */
export function keyWindowMs(dialect: Dialect, kind: string): number {
  const retentionMs = dialect.keyRetentionMs(kind)
  return (retentionMs === 'unpublished' ? UNPUBLISHED_RETENTION_MS : retentionMs) - windowMarginMs(dialect)
}

// -------------------------------------------------------------------------------------------------------- one exchange

export interface Exchange {
  readonly request: Omit<StoredRequest, 'keyHeader' | 'contentType'> & {
    /** `null` for a look-up, and for a write for which the receiver takes no key. */
    readonly keyHeader: StoredRequest['keyHeader'] | null
    readonly contentType: string | null
  }
  /** Credentials and trace headers, taken afresh for this attempt; they are not stored. */
  readonly freshHeaders: Readonly<Record<string, string>>
  /** Whether the request may outlive the page (`keepalive`), if there is room. Default `false`. */
  readonly mayOutlive?: boolean
  /**
   * Asked just before the first byte leaves (see `Transport`). `false`: nothing is sent. By default, requests leave until
   * the client is closed.
   */
  readonly mayLeave?: () => boolean
}

/** The way to one receiver. */
export interface Wire {
  readonly baseUrl: string
  readonly timeoutMs: number
  readonly runtime: Runtime
  readonly closing: AbortSignal
  /** Functions that drop a request in flight. `close()` calls them when its time is up. */
  readonly inFlight: Set<() => void>
}

/**
 * A page that comes back from the back/forward cache waits this long for the reply to an earlier request. If a reply
 * comes at all, it is there at once.
 */
const AFTER_REVIVAL_MS = 3000

/** Retries of a look-up, all within the timeout of one attempt. */
const LOOK_UP_RETRIES = 2

/** The reply headers that are kept: for the dialect, and for the receiver's support. */
const KEPT_HEADERS = [
  'content-type',
  'retry-after',
  'date',
  'idempotent-replayed',
  'stripe-should-retry',
  'link',
  'request-id',
  'x-request-id',
]

/**
 * Sends a write once, and a look-up up to three times.
 *
 * @returns the reply, or `not-sent` if `mayLeave` returned `false`. Never rejects: every error of fetch becomes a lost
 *   reply.
 */
export function send(wire: Wire, exchange: Exchange): Promise<Reply | 'not-sent'> {
  const { inFlight, runtime } = wire
  const { body } = exchange.request
  const giveBack = exchange.mayOutlive && runtime.isPage() && body !== null ? takeShare(body) : undefined
  const controller = new AbortController()
  const proof = { isUnsent: true }
  const exchanged = carried(wire, exchange, controller, giveBack !== undefined, proof)
  // Do not wait for fetch alone: one that ignores its signal would keep the attempt open for ever.
  return new Promise((resolve) => {
    const stops: (() => void)[] = giveBack ? [giveBack] : []
    const end = (reply: Reply | 'not-sent'): void => {
      // The list is emptied, so a second `end` finds nothing to stop.
      for (const stop of stops.splice(0)) stop()
      resolve(reply)
    }
    const lose = (why: LostReply['why']): void => {
      end({ kind: 'lost', why, ...proof })
      controller.abort(DONE)
    }
    const loseAfter = (ms: number, why: LostReply['why']): void => {
      stops.push(runtime.timer(ms, () => lose(why)))
    }
    const drop = (): void => lose('network')
    inFlight.add(drop)
    stops.push(() => void inFlight.delete(drop))
    loseAfter(wire.timeoutMs, 'timeout')
    // In WebKit (2.50), a page from the back/forward cache never gets the reply to an earlier keepalive request.
    const whenAwake = (isRevived: boolean): void => {
      if (isRevived) loseAfter(AFTER_REVIVAL_MS, 'network')
    }
    if (giveBack) stops.push(runtime.onWake(whenAwake))
    void exchanged.then(end)
  })
}

/**
 * The exchange itself. The reply or the signal ends it.
 *
 * @param proof `isUnsent` until the runtime asks for the request, or a reply comes
 */
async function carried(
  { baseUrl, closing, runtime }: Wire,
  exchange: Exchange,
  controller: AbortController,
  keepalive: boolean,
  proof: { isUnsent: boolean },
): Promise<Reply | 'not-sent'> {
  const { request, mayLeave = () => !closing.aborted } = exchange
  const { method, path, body } = request
  const { signal } = controller
  const url = baseUrl + path
  const headers: Record<string, string> = { accept: 'application/json' }
  // Stored headers override fresh ones, in whatever case the names are written.
  for (const all of [exchange.freshHeaders, request.headers])
    for (const name in all) headers[name.toLowerCase()] = all[name] ?? ''
  if (request.contentType !== null) headers['content-type'] = request.contentType
  if (request.keyHeader) headers[request.keyHeader.name.toLowerCase()] = request.keyHeader.value
  // A redirect may lead the write anywhere, so it is never followed.
  const init: RequestInit = { method, body, headers, redirect: 'manual', cache: 'no-store', signal, keepalive }
  let isRefused = false
  const mayLeaveNow = (): boolean => {
    // The attempt may have ended while it waited for a connection.
    isRefused = signal.aborted || !mayLeave()
    proof.isUnsent &&= isRefused
    return !isRefused
  }
  const isWrite = method !== 'GET'
  try {
    const response = await ky(url, {
      // ky's own Request is not passed on: it would hold the text as a stream, and Firefox (153) ignores its
      // `keepalive`.
      fetch: () => runtime.transport(url, init, mayLeaveNow),
      // It ends ky's waits between look-ups. A write has none, and ky would build two more signals for it.
      ...(isWrite ? {} : { signal }),
      timeout: false,
      // ky must not repeat a write: the journal would not know, and the key may have expired by then.
      retry: isWrite ? 0 : LOOK_UP_RETRIES,
      throwHttpErrors: (status) => !isWrite && status >= 500,
    })
    proof.isUnsent = false
    return await readReply(response, runtime)
  } catch (error) {
    // A runtime that asks for the request later gets none.
    controller.abort(DONE)
    return isRefused ? 'not-sent' : { kind: 'lost', why: 'network', ...proof, networkCode: codeOf(error) }
  }
}

/** The code of a fetch error. Nothing else of it is kept, because it may name an address. */
function codeOf(error: unknown, depth = 0): string | undefined {
  const { cause, code } = Object(error) as { cause?: unknown; code?: unknown }
  if (typeof code === 'string' && /^[A-Z][A-Z\d_]{1,40}$/.test(code)) return code
  return depth > 3 ? undefined : codeOf(cause, depth + 1)
}

/** Created for the first reply and reused for the next ones. */
let decoder: TextDecoder | undefined

async function readReply(response: Response, runtime: Runtime): Promise<Reply> {
  const bytes = await bytesOf(response)
  let body: string
  try {
    decoder ??= new TextDecoder('utf-8', { fatal: true })
    body = decoder.decode(bytes)
  } catch {
    return { kind: 'lost', why: 'undecodable' }
  }
  const headers: Record<string, string> = {}
  for (const name of KEPT_HEADERS) {
    const value = response.headers.get(name)
    if (value !== null) headers[name] = value
  }
  const isRedirect = response.type === 'opaqueredirect' || (response.status >= 300 && response.status < 400)
  return { kind: 'http', status: response.status, isRedirect, headers, body, receivedAtMs: runtime.nowMs() }
}

// ------------------------------------------------------------------------------------ requests that outlive their page

/** The bytes of such requests in flight, over all clients in the page. */
let inFlightBytes = 0

/**
 * @returns a function that gives the share back; `undefined` if the body does not fit
 */
function takeShare(body: string): (() => void) | undefined {
  /**
   * Browsers refuse a keepalive request, as a network error, when all such bodies in flight on a page exceed 64 KiB
   * (Fetch standard, «HTTP-network-or-cache fetch», inflightKeepaliveBytes). Other scripts share this limit, and Chromium
   * counts a body until its reply is read to the end. So we use at most half of it.
   */
  const SHARE_BYTES = 32 * 1024
  const bytes = new TextEncoder().encode(body).length
  if (inFlightBytes + bytes > SHARE_BYTES) return undefined
  inFlightBytes += bytes
  return () => {
    inFlightBytes -= bytes
  }
}
