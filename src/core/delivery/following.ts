/**
 * One attempt: sends the request, reads the whole reply and its verdict, and decides the next step. delivery.ts holds the
 * state around it, and repeats writes.
 */
import ky from 'ky'
import type { Dialect } from '../receiver/dialect.ts'
import { isJsonObject, isWellFormed } from '../model/values.ts'
import { advance, quietAtMs } from '../model/entry.ts'
import type { Claim, EntryEvent, JournalEntry, StoredRequest, Timing } from '../model/entry.ts'
import type { AnyWriteDefinition } from '../model/operation.ts'
import { factsOf } from '../model/verdict.ts'
import type { LostReply, Reply, ReplyFacts, Verdict } from '../model/verdict.ts'
import { dialectOf, emitAbout } from './context.ts'
import type { Context } from './context.ts'
import { bytesOf, DONE } from '../runtime.ts'
import type { Runtime } from '../runtime.ts'
import { nextStep } from './schedule.ts'
import type { Settings } from './settings.ts'
import { claimFrom } from './callers.ts'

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

/** The parts of a client that sending needs. */
type Sender = Pick<Context, 'closing' | 'inFlight' | 'runtime'> & {
  readonly settings: Pick<Settings, 'baseUrl' | 'policy'>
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
export async function send(context: Sender, exchange: Exchange): Promise<Reply | 'not-sent'> {
  const { inFlight, runtime, settings } = context
  const { body } = exchange.request
  const giveBack = exchange.mayOutlive && runtime.isPage() && body !== null ? takeShare(body) : undefined
  const controller = new AbortController()
  const proof = { isUnsent: true }
  const exchanged = carried(context, exchange, controller, giveBack !== undefined, proof)
  // Do not wait for fetch alone: one that ignores its signal would keep the attempt open for ever.
  return await new Promise((resolve) => {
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
    loseAfter(settings.policy.attemptTimeoutMs, 'timeout')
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
  { closing, runtime, settings }: Sender,
  exchange: Exchange,
  controller: AbortController,
  keepalive: boolean,
  proof: { isUnsent: boolean },
): Promise<Reply | 'not-sent'> {
  const { request, mayLeave = () => !closing.aborted } = exchange
  const { method, path, body } = request
  const { signal } = controller
  const url = settings.baseUrl + path
  // A redirect may lead the write anywhere, so it is never followed.
  const init: RequestInit = {
    method,
    body,
    headers: headersOf(exchange),
    redirect: 'manual',
    cache: 'no-store',
    signal,
    keepalive,
  }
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
      signal,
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

/** Stored headers override fresh ones, in whatever case the names are written. */
function headersOf({ request, freshHeaders }: Exchange): Record<string, string> {
  const headers: Record<string, string> = { accept: 'application/json' }
  const set = (all: Readonly<Record<string, string>>): void => {
    for (const name in all) headers[name.toLowerCase()] = all[name] ?? ''
  }
  set(freshHeaders)
  set(request.headers)
  if (request.contentType !== null) headers['content-type'] = request.contentType
  if (request.keyHeader) headers[request.keyHeader.name.toLowerCase()] = request.keyHeader.value
  return headers
}

async function readReply(response: Response, runtime: Runtime): Promise<Reply> {
  const body = decode(await bytesOf(response))
  if (body === undefined) return { kind: 'lost', why: 'undecodable' }
  const headers: Record<string, string> = {}
  for (const name of KEPT_HEADERS) {
    const value = response.headers.get(name)
    if (value !== null) headers[name] = value
  }
  const isRedirect = response.type === 'opaqueredirect' || (response.status >= 300 && response.status < 400)
  return { kind: 'http', status: response.status, isRedirect, headers, body, receivedAtMs: runtime.nowMs() }
}

/** Created for the first reply and reused for the next ones. */
let decoder: TextDecoder | undefined

function decode(bytes: Uint8Array): string | undefined {
  try {
    decoder ??= new TextDecoder('utf-8', { fatal: true })
    return decoder.decode(bytes)
  } catch {
    return undefined
  }
}

// ------------------------------------------------------------------------------------ requests that outlive their page

/**
 * Browsers refuse a keepalive request, as a network error, when all such bodies in flight on a page exceed 64 KiB
 * (Fetch standard, «HTTP-network-or-cache fetch», inflightKeepaliveBytes). Other scripts share this limit, and Chromium
 * counts a body until its reply is read to the end. So we use at most half of it.
 */
const SHARE_BYTES = 32 * 1024

/** The sum over all clients in the page. */
let inFlightBytes = 0

/**
 * @returns a function that gives the share back; `undefined` if the body does not fit
 */
function takeShare(body: string): (() => void) | undefined {
  const bytes = new TextEncoder().encode(body).length
  if (inFlightBytes + bytes > SHARE_BYTES) return undefined
  inFlightBytes += bytes
  return () => {
    inFlightBytes -= bytes
  }
}

// ----------------------------------------------------------------------------------------------------------- the reply

/**
 * Reads the verdict of a reply. If the dialect or the definition throws, or returns something that a journal cannot
 * store, the verdict is `unclear` and the entry stays open.
 */
export function verdictOf(
  reply: Reply,
  dialect: Dialect,
  definition: AnyWriteDefinition,
  { key, expected, operationId }: JournalEntry,
): Verdict {
  if (reply.kind === 'lost') return { kind: 'unclear', why: reply.why }
  try {
    // Converted to JSON and back, so that the caller gets the same value as after a restart.
    const verdict = JSON.parse(
      JSON.stringify(dialect.classify(reply, { definition, key, expected, operationId })),
    ) as Verdict
    return isKeepable(verdict) ? verdict : { kind: 'unclear', why: 'not-a-receipt' }
  } catch {
    return { kind: 'unclear', why: 'not-a-receipt' }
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

/** An attempt with its reply and verdict. */
export interface Heard {
  readonly attempt: number
  readonly reply: Reply
  readonly verdict: Verdict
}

/** The next step after a reply. */
export interface Following {
  /** The entry with its receipt, if the reply had one. Then nothing else follows. */
  readonly withReceipt?: JournalEntry
  /** Whether a call may try again. */
  readonly mayGoOn: boolean
  readonly nextAttemptAtMs: number
  /** The event to record. `goesOn`: this delivery makes the next attempt, not the background. */
  readonly eventOf: (goesOn: boolean) => EntryEvent
}

export function followingOf(
  context: Context,
  entry: JournalEntry,
  { attempt, reply, verdict }: Heard,
  attemptsMade: number,
): Following {
  const { pace, runtime, settings } = context
  const facts = factsOf(reply)
  const nowMs = runtime.nowMs()
  const freesKey = dialectOf(context, entry)?.keepsRejections(entry.kind) === false
  const eventWith = (timing: Timing, claim: Claim | null): EntryEvent => ({
    kind: 'replied',
    attempt,
    verdict,
    // Attempts of an earlier revision were sent, and may have worked where the receiver goes by the name.
    isUnsent: reply.kind === 'lost' && entry.revision === 1 && reply.isUnsent,
    mayBeOfTwo: runtime.maySendTwice(),
    freesKey,
    facts,
    timing,
    claim,
  })
  // The next step depends on the state that the verdict leads to.
  const event = eventWith({ nextAttemptAtMs: nowMs, notBeforeMs: 0 }, null)
  const after = advance(entry, event, nowMs)
  if (verdict.kind === 'succeeded' || verdict.kind === 'accepted') {
    return { withReceipt: after, mayGoOn: false, nextAttemptAtMs: nowMs, eventOf: () => event }
  }
  const { mayGoOn, byCall, byBackground } = nextStep(
    { entry: after, verdict, facts, attemptsMade, nowMs },
    settings.policy,
    runtime.random,
  )
  const later = (): Timing => {
    const timing = byBackground(pace.failuresOf(entry.key) ?? entry.attemptsBegun)
    // After a refusal that freed the key, wait until no other attempt can still arrive.
    return verdict.kind === 'refused' && freesKey ? notBefore(timing, quietAtMs(entry, attempt)) : timing
  }
  return {
    mayGoOn,
    nextAttemptAtMs: byCall.nextAttemptAtMs,
    eventOf: (goesOn) =>
      goesOn ? eventWith(byCall, claimFrom(context, byCall.nextAttemptAtMs)) : eventWith(later(), null),
  }
}

function notBefore(timing: Timing, atMs: number): Timing {
  return { nextAttemptAtMs: Math.max(timing.nextAttemptAtMs, atMs), notBeforeMs: Math.max(timing.notBeforeMs, atMs) }
}

/** Emits `attempt-ended`. Copies field by field, so that nothing else of a reply gets into events. */
export function tellEnded(
  context: Context,
  entry: JournalEntry,
  attempt: number,
  { status, networkCode, markedReplay }: ReplyFacts,
  durationMs: number,
): void {
  const ended = entry.attempts.find((one) => one.number === attempt)
  emitAbout(context, entry, {
    type: 'attempt-ended',
    attempt,
    result: ended?.result ?? 'unrecorded',
    ...(ended?.why === undefined ? {} : { why: ended.why }),
    ...(status === undefined ? {} : { status }),
    ...(networkCode === undefined ? {} : { networkCode }),
    ...(markedReplay ? { markedReplay } : {}),
    durationMs,
  })
}
