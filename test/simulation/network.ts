/**
 * The simulated network and billing server. The server deduplicates by key, following the Idempotency-Key draft, and
 * records its effects. The network loses, delays, duplicates and truncates. Neither shares code with the client.
 */
import type { Process } from './process.ts'
import type { Timeline } from './timeline.ts'

/** Each fault affects one request or its response. */
export const NETWORK_FAULTS = ['refused', 'request-lost', 'reply-lost', 'reset', 'late', 'twice', 'cut'] as const
/** Each fault affects how the server handles one request. */
export const SERVER_FAULTS = [
  '401',
  '429',
  '429-for-a-day',
  '503',
  '500-saved',
  '500-saved-but-done',
  '502-though-done',
  '400-before-key',
  'slow',
] as const

/** How long the server remembers a key. */
export const KEY_RETENTION_MS = 24 * 3_600_000
/** The maximum time that a request spends in transit and in processing, as the dialect declares it. */
export const LONGEST_REQUEST_MS = 120_000

export interface SentRequest {
  readonly from: Process
  readonly atMs: number
  /** The sender's monotonic time, which excludes sleep. */
  readonly awakeMs: number
  readonly kind: string
  readonly operation: string
  /** The idempotency key, from the body or the header. */
  readonly key: string
  readonly body: string
  readonly login: string
  /** The request reached the server's idempotency check. */
  isTakenUp: boolean
}

/** A write that the server executed: money that has moved or is about to. */
export interface Effect {
  readonly id: string
  readonly sent: SentRequest
  readonly atMs: number
  readonly amount: number
  state: 'done' | 'processing' | 'failed'
}

interface AttemptResponse {
  readonly status: number
  readonly headers?: Readonly<Record<string, string>>
  readonly body: object
}

interface KeyRecord {
  readonly body: string
  readonly firstSeenAtMs: number
  reply?: AttemptResponse
}

export interface ServerBehavior {
  readonly keepsRejections: boolean
  readonly takesKeys: boolean
}

const KINDS: Readonly<Record<string, string>> = {
  'v1/charges': 'charge',
  'v1/usage': 'usage',
  'v1/credits/consume': 'credits',
}

export class Network {
  readonly requests: SentRequest[] = []
  readonly effects: Effect[] = []
  readonly #keys = new Map<string, KeyRecord>()
  readonly line: Timeline
  readonly #habits: ServerBehavior
  readonly #random: () => number

  constructor(line: Timeline, habits: ServerBehavior, random: () => number) {
    this.line = line
    this.#habits = habits
    this.#random = random
  }

  /** The `fetch` of one process. */
  fetch(from: Process, url: string, init: RequestInit): Promise<Response> {
    if (!from.isAlive) return new Promise(() => {})
    // The client's connectivity checks.
    if (init.method === 'HEAD' || init.method === 'GET') {
      const { isOnline } = from.place.machine
      return isOnline ? Promise.resolve(new Response(null, { status: 405 })) : Promise.reject(new TypeError('offline'))
    }
    const path = new URL(url).pathname.slice(1)
    const headers = new Headers(init.headers)
    const login = headers.get('authorization') ?? ''
    const sentOf = (keyInHeader: string | null, body: string): SentRequest => {
      const { metadata } = JSON.parse(body) as { metadata: { operation: string; key?: string } }
      const { operation, key = keyInHeader ?? '' } = metadata
      const kind = KINDS[path.replace('/batch', '')] ?? path
      const { monotonicMs: awakeMs } = from.place.machine
      return { from, atMs: this.line.nowMs, awakeMs, kind, operation, key, body, login, isTakenUp: false }
    }
    const isBatch = path.endsWith('/batch')
    const text = typeof init.body === 'string' ? init.body : ''
    const { items } = isBatch ? (JSON.parse(text) as { items: { key: string; body: object }[] }) : { items: [] }
    const all = isBatch
      ? items.map(({ key, body }) => sentOf(key, JSON.stringify(body)))
      : [sentOf(headers.get('idempotency-key'), text)]
    const onWire = from.takeFault('network')
    const atServer = from.takeFault('server')
    for (const { kind, operation, key } of all)
      from.note(
        `sends ${kind} ${operation} (${key.slice(0, 4)})${onWire ? `, ${onWire}` : ''}${atServer ? `, ${atServer}` : ''}`,
      )
    return this.#carry(all, onWire, init.signal ?? undefined, (answer) => {
      if (!isBatch) return this.#arrive(all[0]!, atServer, answer)
      const replies: object[] = []
      for (const sent of all) {
        this.#arrive(sent, atServer, (reply) => {
          replies.push({ key: sent.key, ...reply })
          if (replies.length === all.length) answer({ status: 200, body: { items: replies } })
        })
      }
    })
  }

  /** Carries a request to the server and its response back, applying the network fault. */
  #carry(
    all: readonly SentRequest[],
    fault: string | undefined,
    signal: AbortSignal | undefined,
    arrive: (answer: (reply: AttemptResponse) => void) => void,
  ): Promise<Response> {
    const { from } = all[0]!
    return new Promise((resolve, reject) => {
      const lose = (): void => reject(new TypeError('fetch failed'))
      signal?.addEventListener('abort', lose)
      const toClient = (run: () => void): void => {
        this.line.after(this.#latencyMs(), () => from.isAlive && from.place.machine.receive(run))
      }
      if (fault === 'refused') return toClient(lose)
      this.requests.push(...all)
      if (fault === 'request-lost') return
      if (fault === 'reset') toClient(lose)
      const answer = (reply: AttemptResponse): void => {
        if (fault !== 'reply-lost' && fault !== 'reset') toClient(() => resolve(buildResponse(reply, fault === 'cut')))
      }
      const lateMs = fault === 'late' ? this.#random() * (LONGEST_REQUEST_MS - 30_000) : this.#latencyMs()
      // A browser silently resends when its connection breaks, and returns only the second response.
      const isTwice = fault === 'twice' && from.place.isBrowser && this.#habits.takesKeys
      if (isTwice) this.line.after(lateMs, () => arrive(() => {}))
      this.line.after(lateMs + (isTwice ? 1000 : 0), () => arrive(answer))
    })
  }

  /** The effect recorded for this key, if any. */
  effectOf(key: string): Effect | undefined {
    return this.effects.find((effect) => effect.sent.key === key)
  }

  /** Completes or fails all payments that are still processing. */
  conclude(isPaid: boolean): void {
    for (const effect of this.effects) if (effect.state === 'processing') effect.state = isPaid ? 'done' : 'failed'
  }

  #latencyMs(): number {
    return 5 + Math.floor(this.#random() * 100)
  }

  #arrive(sent: SentRequest, fault: string | undefined, answer: (reply: AttemptResponse) => void): void {
    if (sent.login !== (JSON.parse(sent.body) as { metadata: { scope: string } }).metadata.scope || fault === '401')
      return answer(errorReply(401, 'unauthorized'))
    if (fault === '429') return answer(errorReply(429, 'slow_down', { 'retry-after': '20' }))
    if (fault === '429-for-a-day') return answer(errorReply(429, 'slow_down', { 'retry-after': '86400' }))
    if (fault === '503') return answer(errorReply(503, 'down'))
    if (fault === '400-before-key') return answer(errorReply(400, 'invalid_request'))
    sent.isTakenUp = true
    if (!this.#habits.takesKeys) return this.#work(sent, fault, undefined, answer)
    const known = this.#keys.get(sent.key)
    if (known && this.line.nowMs < known.firstSeenAtMs + KEY_RETENTION_MS) {
      if (known.body !== sent.body) return answer(errorReply(422, 'idempotency_key_reused'))
      if (!known.reply) return answer(errorReply(409, 'idempotency_key_in_use'))
      return answer({ ...known.reply, headers: { 'idempotent-replayed': 'true' } })
    }
    const record: KeyRecord = { body: sent.body, firstSeenAtMs: this.line.nowMs }
    this.#keys.set(sent.key, record)
    this.#work(sent, fault, record, answer)
  }

  #work(
    sent: SentRequest,
    fault: string | undefined,
    record: KeyRecord | undefined,
    answer: (reply: AttemptResponse) => void,
  ): void {
    this.line.after(fault === 'slow' ? 8000 + this.#random() * 20_000 : 20, () => {
      const reply = fault === '500-saved' ? errorReply(500, 'internal') : this.#execute(sent)
      const said = fault === '500-saved-but-done' ? errorReply(500, 'internal') : reply
      const isFreed = reply.status === 402 && !this.#habits.keepsRejections
      if (isFreed) this.#keys.delete(sent.key)
      else if (record) record.reply = said
      answer(fault === '502-though-done' ? errorReply(502, 'bad_gateway') : said)
    })
  }

  #execute(sent: SentRequest): AttemptResponse {
    const params = JSON.parse(sent.body) as {
      amount?: number
      quantity?: number
      currency?: string
      paymentMethod?: string
    }
    if (params.paymentMethod === 'declined') return errorReply(402, 'card_declined')
    const amount = params.amount ?? params.quantity ?? 0
    const state = params.paymentMethod === 'slow-bank' ? 'processing' : 'done'
    const effect: Effect = { id: `it_${this.effects.length + 1}`, sent, atMs: this.line.nowMs, amount, state }
    this.effects.push(effect)
    return {
      status: 201,
      body: { ...buildReceipt(effect), ...(state === 'processing' ? { status: 'processing' } : {}) },
    }
  }
}

/** The server's receipt, for both responses and look-ups. */
export function buildReceipt({ id, sent, amount }: Effect): object {
  const { currency } = JSON.parse(sent.body) as { currency?: string }
  const about = { usage: { quantity: amount }, credits: { amount, balance: 100 } }[sent.kind] ?? { amount, currency }
  return { id, status: 'succeeded', ...about }
}

function errorReply(status: number, code: string, headers: Readonly<Record<string, string>> = {}): AttemptResponse {
  return { status, headers, body: { error: { code } } }
}

function buildResponse({ status, headers, body }: AttemptResponse, isCut: boolean): Response {
  const text = JSON.stringify(body)
  return new Response(isCut ? text.slice(0, text.length / 2) : text, {
    status,
    headers: { 'content-type': 'application/json', ...headers },
  })
}
