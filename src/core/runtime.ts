/**
 * The world as the engine sees it: clocks, timers, random numbers, page events, and the request that leaves. Tests pass a
 * world of their own.
 */
import { fetchWithLateBody } from '#late-body'
import { refuse } from './errors.ts'

export interface Runtime {
  /** Wall time, for times that outlive the process: windows, leases, next attempts. */
  nowMs(): number
  /** Monotonic time, for budgets inside the process; a change of the clock does not move it. */
  monotonicMs(): number
  /** From 0 up to, not including, 1. */
  readonly random: () => number
  /**
   * Resolves after `ms`, or at once when the signal fires; never rejects. `idle` timers do not keep a process alive.
   */
  sleep(ms: number, signal: AbortSignal, idle?: 'idle'): Promise<void>
  /**
   * Calls back once after `ms`; returns a function that stops it. Cheaper than `sleep`, because every call needs one.
   */
  timer(ms: number, wake: () => void): () => void
  readonly transport: Transport
  /** `false` only where the runtime is sure that there is no network. */
  isOnline(): boolean
  /**
   * Calls back when the page wakes up or comes online. `isRevived`: the page came out of the back/forward cache.
   * Returns a function that stops it.
   */
  onWake(listener: (isRevived: boolean) => void): () => void
  /** Whether this is a page whose `fetch` supports `keepalive`, so that requests can outlive the page. */
  isPage(): boolean
  /**
   * Whether one `fetch` may become two requests. If a reused connection breaks before the reply, some runtimes silently
   * send the request again, even a POST (seen in Chromium 156, Firefox 153 and Deno 2.9, although RFC 9110, 9.2.2, asks
   * not to). `false` only for runtimes that were tested.
   */
  maySendTwice(): boolean
  /** The origin of the page; `undefined` outside a page. */
  origin(): string | undefined
}

/** The time of a journal. Unlike a `Runtime`, it cannot send. */
export interface Clock extends Pick<Runtime, 'nowMs' | 'monotonicMs' | 'sleep' | 'timer'> {
  /**
   * Notes this moment. The function returns its time, even if the clock is set or the machine sleeps meanwhile, or if the
   * journal's clock is read only then.
   */
  moment(): () => number
}

/** Reason for aborts that only end a wait. Without a reason, the runtime creates an error with a stack each time. */
export const DONE = 'done'

/** Runtimes whose `fetch` sends a request once. Tested: Node 22 to 26, Bun 1.3 to 1.5 (1.2 repeats requests), workerd. */
const SEND_ONCE = /^(Node\.js|Bun\/(?!1\.[0-2]\.)|Cloudflare-Workers$)/

/** Globals that every call needs: for names, timeouts, and the text of a reply. */
const NEEDED = ['AbortController', 'TextDecoder', 'TextEncoder', 'crypto', 'fetch'] as const

/**
 * Called before anything is written. Otherwise a charge could be sent whose reply cannot be read.
 *
 * @throws {InvalidInputError} a global is missing; the error names it
 */
export function refuseIncompleteRuntime(fetchOfUser: typeof fetch | undefined): void {
  const missing = NEEDED.find((name) => !(globalThis[name] || (name === 'fetch' && fetchOfUser)))
  if (missing) refuse(missing, 'is missing in this runtime; load a polyfill before the first call')
}

/** The real runtime. */
export function realRuntime(fetchOfUser?: typeof fetch): Runtime {
  return {
    nowMs: () => Date.now(),
    monotonicMs: () => performance.now(),
    random: () => Math.random(),
    sleep,
    timer(ms, wake) {
      const timer = startTimer(ms, wake)
      return () => clearTimeout(timer)
    },
    transport: transportOf(fetchOfUser),
    isOnline: () => typeof navigator === 'undefined' || navigator.onLine !== false,
    onWake,
    isPage: () => typeof document !== 'undefined' && 'keepalive' in Request.prototype,
    maySendTwice: () => !SEND_ONCE.test(runtimeName()),
    origin: () => (typeof location === 'undefined' ? undefined : location.origin),
  }
}

async function sleep(ms: number, signal: AbortSignal, idle?: 'idle'): Promise<void> {
  if (signal.aborted || ms <= 0) return
  await new Promise<void>((resolve) => {
    const wake = (): void => {
      clearTimeout(timer)
      signal.removeEventListener('abort', wake)
      resolve()
    }
    const timer = startTimer(ms, wake)
    // Node's timers are objects, a browser's are numbers.
    if (idle) (timer as { unref?: () => void }).unref?.()
    signal.addEventListener('abort', wake)
  })
}

function startTimer(ms: number, wake: () => void): ReturnType<typeof setTimeout> {
  /** The longest delay of a timer; a longer one would fire at once. */
  const MAX_TIMER_MS = 2 ** 31 - 1
  return setTimeout(wake, Math.min(Math.ceil(ms), MAX_TIMER_MS))
}

function onWake(listener: (isRevived: boolean) => void): () => void {
  // Node has no such events.
  if (typeof addEventListener === 'undefined') return () => {}
  const stops: (() => void)[] = []
  // Not with a `signal`: under Jest, the window of jsdom refuses the signals of Node.
  const on = (target: EventTarget, type: string, hear: (event: Event) => void): void => {
    target.addEventListener(type, hear)
    stops.push(() => target.removeEventListener(type, hear))
  }
  const wake = (): void => listener(false)
  // Workers have this event too; the others exist only in pages.
  on(globalThis, 'online', wake)
  if (typeof document !== 'undefined') {
    on(globalThis, 'pageshow', (event) => listener((event as PageTransitionEvent).persisted))
    on(document, 'visibilitychange', () => {
      if (document.visibilityState === 'visible') wake()
    })
    // A frozen page may resume while it is still hidden (Page Lifecycle, Chromium).
    on(document, 'resume', wake)
  }
  return () => stops.forEach((stop) => stop())
}

/**
 * Waits for work until a deadline (monotonic) or until a signal fires. The work itself is not stopped.
 *
 * @returns the result of the work, or `undefined` if something else came first
 */
export function firstOf<T>(
  runtime: Pick<Clock, 'monotonicMs' | 'timer'>,
  work: Promise<T>,
  deadlineAtMs: number,
  signal?: AbortSignal,
): Promise<T | undefined> {
  const leftMs = deadlineAtMs - runtime.monotonicMs()
  return new Promise((resolve, reject) => {
    const leave = (value?: T): void => {
      stopTimer?.()
      signal?.removeEventListener('abort', giveUp)
      resolve(value)
    }
    const giveUp = (): void => leave()
    const stopTimer = leftMs > 0 ? runtime.timer(leftMs, giveUp) : undefined
    signal?.addEventListener('abort', giveUp)
    work.then(leave, (error: unknown) => {
      reject(error)
      leave()
    })
    // Too late already, but work that is done still counts.
    if (leftMs <= 0 || signal?.aborted) void Promise.resolve().then(giveUp)
  })
}

/**
 * Runs `work` for each item, in order, and at most `most` at the same time. Resolves when all are done. `work` must
 * not reject.
 */
export async function forEachOf<T>(
  items: AsyncIterable<T>,
  most: number,
  work: (item: T) => Promise<void>,
): Promise<void> {
  const working = new Set<Promise<void>>()
  for await (const item of items) {
    while (working.size >= most) await Promise.race(working)
    const one: Promise<void> = work(item).finally(() => working.delete(one))
    working.add(one)
  }
  await Promise.all(working)
}

// ------------------------------------------------------------------------------------------------------------- sending

/**
 * Sends one request.
 *
 * @param mayLeave asked once, just before the first byte leaves; `false`: nothing is sent, and this rejects. If this
 *   rejects without having asked, nothing was sent either
 */
export type Transport = (
  input: string | URL | Request,
  init: RequestInit | undefined,
  mayLeave: () => boolean,
) => Promise<Response>

/** A request by the user's `fetch`, or by the global one, which is looked up at each request. */
export function transportOf(fetchOfUser: (typeof fetch & { readonly transport?: Transport }) | undefined): Transport {
  // That of `billonce/undici` asks `mayLeave` by itself.
  if (fetchOfUser?.transport) return fetchOfUser.transport
  return async (input, init, mayLeave) => {
    const leave = (): void => {
      if (!mayLeave()) throw new Error('It is too late.')
    }
    const late = fetchOfUser ? undefined : fetchWithLateBody(runtimeName(), input, init, leave)
    if (late) return await late
    leave()
    return await (fetchOfUser ?? globalThis.fetch)(input, init)
  }
}

/** The name of the runtime, such as `Node.js/24`; empty in a page, even if Node imitates the page. */
function runtimeName(): string {
  return typeof location === 'undefined' && typeof navigator !== 'undefined' ? String(navigator.userAgent) : ''
}

/** Bytes in a buffer of their own, as WebCrypto wants them. TypeScript before 5.7 has no name for that. */
export type Bytes = ReturnType<Uint8Array['slice']>

/**
 * The body of a reply, unpacked.
 *
 * @throws if the reply is longer than 4 MiB; its connection is closed then
 */
export async function bytesOf(response: Response): Promise<Bytes> {
  /** Much longer than any receipt. An endless reply would fill the memory until the process crashes. */
  const LONGEST_REPLY_BYTES = 4 * 2 ** 20
  // React Native has no streams, and the user's own `fetch` may return another kind.
  const reader = response.body?.getReader?.()
  if (!reader) return new Uint8Array(await response.arrayBuffer())
  const chunks: Bytes[] = []
  let length = 0
  for (let next = await reader.read(); !next.done; next = await reader.read()) {
    chunks.push(next.value)
    length += next.value.length
    if (length > LONGEST_REPLY_BYTES) {
      void reader.cancel().catch(() => {})
      throw Object.assign(new Error(), { code: 'REPLY_TOO_LONG' })
    }
  }
  const [first] = chunks
  return first && chunks.length === 1 ? first : new Uint8Array(await new Blob(chunks).arrayBuffer())
}
