/** The simulated billing API and its network. It records each request and payment, and shares no code with the client. */
import { HOUR_MS } from './plan.ts'
import type { ApiFault } from './plan.ts'
import type { Row } from './table.ts'
import type { Worker } from './worker.ts'
import type { World } from './world.ts'

/** The defaults of `apiDialect` promise these two. */
const KEY_RETENTION_MS = 24 * HOUR_MS
const LATE_MS = 80_000

export interface ChargeRequest {
  readonly from: Worker
  readonly atMs: number
  readonly key: string
  readonly body: string
  readonly invoice: string
  /** A saved card, or a checkout's token, such as `good:3`. */
  readonly card: string
  readonly amount: number
  /** The invoice at the moment of sending. */
  readonly row: Row
  readonly fault: ApiFault | undefined
  isInTransit: boolean
}

export interface Payment {
  readonly id: string
  readonly request: ChargeRequest
  readonly createdAtMs: number
  status: 'paid' | 'declined' | 'requires_action' | 'refunded'
  endedAtMs: number | undefined
  /** The workers that have got its result, and when. */
  readonly readers: { readonly worker: Worker; readonly atMs: number }[]
}

interface ApiResponse {
  readonly status: number
  readonly payment?: Payment | undefined
  readonly code?: string
}

export const isToken = (card: string): boolean => card.includes(':')

export class CardApi {
  readonly requests: ChargeRequest[] = []
  readonly payments: Payment[] = []
  readonly cardsWithoutFunds = new Set<string>(['empty', 'stolen'])
  /** The faults of the next charge requests. */
  faults: ApiFault[] = []
  outage: { readonly how: ApiFault; readonly untilMs: number } | undefined
  readonly #world: World
  readonly #keys = new Map<string, Payment>()

  constructor(world: World) {
    this.#world = world
  }

  /** The `fetch` of one worker. */
  fetch(from: Worker, url: string, init: RequestInit): Promise<Response> {
    if (!from.isAlive) return new Promise(() => {})

    const { line, table } = this.#world
    const outage = this.outage && line.nowMs < this.outage.untilMs ? this.outage.how : undefined
    if (init.method !== 'POST') return this.#carry(from, outage, init, () => this.#find(new URL(url).pathname))

    const body = init.body as string
    const { invoice, paymentMethod: card, amount } = JSON.parse(body)
    const key = new Headers(init.headers).get('idempotency-key') ?? ''
    const fault = outage ?? this.faults.shift()
    const row = { ...table.get(invoice) }
    const request = { from, atMs: line.nowMs, key, body, invoice, card, amount, row, fault, isInTransit: true }

    this.requests.push(request)
    from.note(`sends ${invoice} ${card} ${amount} (${key.slice(0, 4)})${fault ? `, ${fault}` : ''}`)
    if (fault) this.#world.count(`api ${fault}`)
    return this.#carry(from, fault, init, () => this.#charge(request), request)
  }

  /** The payment that a look-up by key finds. If a key was freed and used again, a decline never hides a payment. */
  findByKey(key: string): Payment | undefined {
    const payments = this.payments.filter(({ request }) => request.key === key)
    return payments.find(({ status }) => status !== 'declined') ?? payments.at(-1)
  }

  /** Ends a payment that waits for 3-D Secure. */
  end(payment: Payment, status: 'paid' | 'declined'): void {
    if (payment.status !== 'requires_action') return

    payment.status = status
    this.#announce(payment)
  }

  #carry(
    from: Worker,
    fault: ApiFault | undefined,
    { signal }: RequestInit,
    handle: () => ApiResponse,
    request = { isInTransit: true },
  ): Promise<Response> {
    const { line, random } = this.#world
    const drawLatencyMs = (): number => 5 + Math.floor(random() * 60)

    return new Promise((resolve, reject) => {
      const fail = (code: string): void => reject(new TypeError('fetch failed', { cause: { code } }))
      const toWorker = (run: () => void): void =>
        void line.after(fault === 'slow' ? 8000 : drawLatencyMs(), () => from.isAlive && !signal?.aborted && run())
      signal?.addEventListener('abort', () => fail('ABORT_ERR'))

      const respond = ({ status, payment, code }: ApiResponse): void => {
        const json = payment ? describePayment(payment) : { error: { code } }
        const headers = status === 429 ? { 'retry-after': '20' } : {}
        const hasResult = payment?.endedAtMs !== undefined
        toWorker(() => {
          if (hasResult) payment.readers.push({ worker: from, atMs: line.nowMs })
          resolve(Response.json(json, { status, headers }))
        })
      }

      line.after(fault === 'late' ? random() * LATE_MS : drawLatencyMs(), () => {
        request.isInTransit = false
        if (fault === 'request-lost') return
        if (fault === 'refused') return toWorker(() => fail('ECONNREFUSED'))
        if (fault === '429' || fault === '503') return respond({ status: Number(fault), code: 'unavailable' })

        const response = handle()
        if (fault === 'response-lost') return toWorker(() => fail('ECONNRESET'))
        respond(fault === '503-though-done' ? { status: 503, code: 'unavailable' } : response)
      })
    })
  }

  #find(path: string): ApiResponse {
    const [, by, name = ''] = path.split('/')
    const payment = by === 'keys' ? this.findByKey(name) : this.payments.find(({ id }) => id === name)
    return payment ? { status: 200, payment } : { status: 404, code: 'not_found' }
  }

  #charge(request: ChargeRequest): ApiResponse {
    const { line, plan } = this.#world
    const { checksKeyFirst, deduplicatesBy, keepsRejections } = plan.setting
    const [card = ''] = request.card.split(':')
    const isDeclined = this.cardsWithoutFunds.has(card)

    const slot = deduplicatesBy === 'key' ? request.key : request.key + request.body
    const stored = this.#keys.get(slot)
    const known = stored && line.nowMs < stored.createdAtMs + KEY_RETENTION_MS ? stored : undefined
    if (known && known.request.body !== request.body) return { status: 422, code: 'idempotency_key_reused' }

    // An API that checks the balance before the key declines the retry of a payment that has emptied the card.
    const hidesPayment = isDeclined && !checksKeyFirst && known?.status !== 'declined'
    if (known && !hidesPayment) return { status: known.status === 'declined' ? 402 : 200, payment: known }
    if (known) this.#world.count('api declines the retry of a payment')

    const unlessDeclined = card === '3ds' ? 'requires_action' : 'paid'
    const status = isDeclined ? 'declined' : unlessDeclined
    const id = `pay_${this.payments.length + 1}`
    const payment: Payment = { id, request, createdAtMs: line.nowMs, status, endedAtMs: undefined, readers: [] }
    this.payments.push(payment)
    if (!known && (keepsRejections || !isDeclined)) this.#keys.set(slot, payment)

    this.#announce(payment)
    return { status: isDeclined ? 402 : 200, payment }
  }

  #announce(payment: Payment): void {
    const { id, request, status } = payment
    this.#world.note(`API: ${id} (${request.key.slice(0, 4)}) is ${status}`)
    this.#world.count(`${isToken(request.card) ? 'checkout' : 'saved card'} ${status}`)

    if (status !== 'requires_action') payment.endedAtMs = this.#world.line.nowMs
    if (status === 'paid') this.#world.table.receiveWebhook(payment)
  }
}

function describePayment({ id, status, request }: Payment): object {
  return { id, status, amount: request.amount, currency: 'usd' }
}
