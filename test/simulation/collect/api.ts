/** The simulated billing API and its network. It records each request and payment, and shares no code with the client. */
import type { ApiFault, Step, Write } from './plan.ts'
import { describePayment, describeRequest, isOpen, isToken, OPEN_STATUSES } from './payment.ts'
import type { Payment, WriteRequest } from './payment.ts'
import { SearchIndex } from './search-index.ts'
import type { Worker } from './worker.ts'
import type { World } from './world.ts'

/** The default of `longestRequestMs` allows this. */
const LATE_MS = 80_000

interface ApiResponse {
  readonly status: number
  readonly payment?: Payment | undefined
  readonly code?: string
  readonly json?: object
}

export class CardApi {
  readonly requests: WriteRequest[] = []
  readonly payments: Payment[] = []
  readonly cardsWithoutFunds = new Set<string>(['empty', 'stolen'])
  /** The faults of the next charge requests. */
  faults: ApiFault[] = []
  outage: (Step & { do: 'outage'; readonly sinceMs: number }) | undefined
  readonly index: SearchIndex
  readonly #world: World
  readonly #keys = new Map<string, Payment>()

  constructor(world: World) {
    this.#world = world
    this.index = new SearchIndex(world)
  }

  /** The fault that every request meets now. */
  get faultOfAll(): ApiFault | undefined {
    return this.outage?.isPartial ? undefined : this.#getOutage()?.how
  }

  /** The `fetch` of one worker. */
  fetch(from: Worker, url: string, init: RequestInit): Promise<Response> {
    if (!from.isAlive) return new Promise(() => {})

    const { line, table, writes } = this.#world
    const headers = new Headers(init.headers)
    const scope = headers.get('authorization') ?? ''
    const { pathname, searchParams } = new URL(url)
    const kind = pathname.slice(1) as Write['kind']

    if (init.method !== 'POST') {
      const query = searchParams.get('invoice')
      return this.#carry(from, this.faultOfAll, init, () =>
        query ? { status: 200, json: this.index.search(from, kind, scope, query) } : this.#find(pathname),
      )
    }

    const body = init.body as string
    const { invoice, paymentMethod: card = '', meter, quantity, amount = quantity } = JSON.parse(body)
    const key = headers.get('idempotency-key') ?? ''
    const fault = writes.isSale(invoice) ? this.faultOfAll : this.#takeFault(key)
    const fields = { key, body, kind, scope, meter, invoice, card, amount }
    const ofInvoice = table.ids.includes(invoice) && { row: table.get(invoice) }
    const request = { ...fields, ...ofInvoice, from, atMs: line.nowMs, fault, isInTransit: true }

    this.requests.push(request)
    from.note(`sends ${describeRequest(request)}${fault ? `, ${fault}` : ''}`)
    if (fault) this.#world.count(`api ${fault}`)
    return this.#carry(from, fault, init, () => this.#charge(request), request)
  }

  /** The payment that a look-up by key finds. If a key was freed and used again, a decline never hides a payment. */
  findByKey(key: string): Payment | undefined {
    const payments = this.payments.filter(({ request }) => request.key === key)
    return payments.find(({ status }) => status !== 'declined') ?? payments.at(-1)
  }

  /** Ends a payment that waits for 3-D Secure, or a debit. */
  end(payment: Payment, status: 'paid' | 'declined'): void {
    if (!isOpen(payment)) return

    payment.status = status
    this.#announce(payment)
  }

  #getOutage(): CardApi['outage'] {
    const { outage } = this
    return outage && this.#world.line.nowMs < outage.sinceMs + outage.ms ? outage : undefined
  }

  #takeFault(key: string): ApiFault | undefined {
    const outage = this.#getOutage()
    if (!outage) return this.faults.shift()

    const keys = new Set(this.requests.filter(({ atMs }) => atMs >= outage.sinceMs).map((one) => one.key))
    return keys.has(key) ? outage.how : (outage.firsts?.[keys.size] ?? outage.how)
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

      const respond = ({ status, payment, code, json: listing }: ApiResponse): void => {
        const json = listing ?? (payment && !code ? describePayment(payment) : { error: { code } })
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
        if (fault === '429' || fault === '500' || fault === '503')
          return respond({ status: Number(fault), code: 'unavailable' })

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

  #charge(request: WriteRequest): ApiResponse {
    const { line, plan } = this.#world
    const { checksKeyFirst, deduplicatesBy, keepsRejections, keyRetentionMs } = plan.setting
    const [card = ''] = request.card.split(':')
    const isDeclined = this.cardsWithoutFunds.has(card)

    const slot = deduplicatesBy === 'key' ? request.key : request.key + request.body
    const stored = this.#keys.get(slot)
    const known = stored && line.nowMs < stored.createdAtMs + keyRetentionMs ? stored : undefined
    if (known && known.request.body !== request.body) return { status: 422, code: 'idempotency_key_reused' }

    // An API that checks the balance before the key declines the retry of a payment that has emptied the card.
    const hidesPayment = isDeclined && !checksKeyFirst && known?.status !== 'declined'
    if (known && !hidesPayment) return respondWith(known)
    if (known) this.#world.count('api declines the retry of a payment')

    const status = isDeclined ? 'declined' : (OPEN_STATUSES[card] ?? 'paid')
    const isRolledBack = request.fault === '500-after-charge'
    if (isRolledBack && (request.kind !== 'charge' || status !== 'paid')) return { status: 500, code: 'internal' }

    const id = `pay_${this.payments.length + 1}`
    const createdAtMs = line.nowMs
    const payment: Payment = { id, request, createdAtMs, status, isRolledBack, endedAtMs: undefined, readers: [] }
    this.payments.push(payment)
    if (!known && (keepsRejections || !isDeclined)) this.#keys.set(slot, payment)

    this.#announce(payment)
    return respondWith(payment)
  }

  #announce(payment: Payment): void {
    const { id, request, status } = payment
    this.#world.note(
      `API: ${id} (${request.key.slice(0, 4)}) is ${status}${payment.isRolledBack ? ', but rolled back' : ''}`,
    )
    this.#world.count(`${isToken(request.card) ? 'checkout' : 'saved card'} ${status}`)

    if (!isOpen(payment)) payment.endedAtMs = this.#world.line.nowMs
    if (status === 'paid' && 'row' in request && !payment.isRolledBack) this.#world.table.receiveWebhook(payment)
  }
}

function respondWith(payment: Payment): ApiResponse {
  if (payment.isRolledBack) return { status: 500, payment, code: 'internal' }
  return { status: payment.status === 'declined' ? 402 : 200, payment }
}
