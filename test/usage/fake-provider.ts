/**
 * Fake usage providers that record what they count. Polar and Lago follow their servers, and the others the types in
 * their SDKs.
 */
import { respondAsLago } from './fake-lago.ts'
import { FakePolar } from './fake-polar.ts'

export type Event = Readonly<Record<string, unknown>>
export type Provider = keyof typeof KEY_FIELDS

const KEY_FIELDS = {
  openMeter: 'id',
  konnect: 'id',
  lago: 'transaction_id',
  orb: 'idempotency_key',
  metronome: 'transaction_id',
  polar: 'external_id',
  acme: 'event_id',
}

export class FakeProvider {
  readonly requests: { to: string; body: string }[] = []
  readonly ledger: { key: unknown; quantity: number; atMs: number; uncheckedCustomer?: unknown }[] = []
  /** One fault per upcoming request: lose the response after counting, or return this response without counting. */
  faults: ('reply lost' | Response | undefined)[] = []
  /** The one customer that does not exist. */
  badCustomer = 'nobody'
  /** An event of this meter stands for any that fails the provider's validation. Polar and Lago have their own rules. */
  invalidMeter = 'invalid'
  deduplicates = true
  /** How far the provider's clock is behind the client's. */
  clockLagMs = 0
  readonly #provider: Provider
  readonly #polar = new FakePolar()

  constructor(provider: Provider) {
    this.#provider = provider
  }

  /** The quantity that counts for some customer. */
  get sum(): number {
    const counted = this.ledger.filter(({ uncheckedCustomer }) => uncheckedCustomer !== this.badCustomer)
    return counted.reduce((sum, { quantity }) => sum + quantity, 0)
  }

  has(event: Event): boolean {
    return this.deduplicates && this.ledger.some(({ key }) => key === this.#keyOf(event))
  }

  /** Returns `false` for a duplicate. */
  store(event: Event, uncheckedCustomer?: unknown): boolean {
    if (this.has(event)) return false

    const { value = event['quantity'] } = (event['data'] ?? event['properties'] ?? event['metadata']) as Event
    // Only Polar's tests read the time. Polar dates an event without a timestamp by its arrival.
    const { timestamp } = event
    const atMs = typeof timestamp === 'string' ? Date.parse(timestamp) : Date.now() - this.clockLagMs
    this.ledger.push({ key: this.#keyOf(event), quantity: Number(value), atMs, uncheckedCustomer })
    return true
  }

  readonly #keyOf = (event: Event): unknown => event[KEY_FIELDS[this.#provider]]

  readonly fetch = async (input: Request | URL | string, init?: RequestInit): Promise<Response> => {
    const request = new Request(input, init)
    const body = await request.text()
    this.requests.push({ to: `${new URL(request.url).pathname} ${request.headers.get('content-type')}`, body })
    const fault = this.faults.shift()
    if (fault instanceof Response) return fault
    const json = JSON.parse(body) as Event
    const reply = this.#answer([json['events'] ?? json['event'] ?? json].flat() as Event[], request.url)
    if (fault) throw new TypeError('fetch failed')
    return reply
  }

  #answer(events: Event[], url: string): Response {
    const provider = this.#provider
    if (provider === 'polar') return this.#polar.respond(this, events)
    if (provider === 'lago') return respondAsLago(this, events, url.endsWith('/batch'))

    const keyOf = this.#keyOf
    // Only Orb looks a customer up, and only by its own ID. The dialects in src/usage/usage.ts name the sources.
    const hasUnknownId = (event: Event): boolean => provider === 'orb' && event['customer_id'] === this.badCustomer
    const bad = events.filter((event) => hasUnknownId(event) || Object.values(event).includes(this.invalidMeter))
    const good = events.filter((event) => !bad.includes(event))
    // OpenMeter decodes the whole request before it ingests an event.
    if ((provider === 'openMeter' || provider === 'konnect') && bad[0])
      return Response.json({ type: 'about:blank', title: 'Bad Request', detail: 'Invalid event' }, { status: 400 })

    // For the others, the worst case: the valid events of a rejected batch are counted.
    for (const event of good)
      this.store(event, event['external_customer_id'] ?? event['customer_id'] ?? event['subject'])
    if (provider === 'acme') return Response.json({ accepted: good.map(keyOf), invalid: bad.map(keyOf) })
    if (provider === 'orb') {
      const failed = bad.map((event) => ({ idempotency_key: keyOf(event), validation_errors: ['Invalid event'] }))
      return Response.json({ validation_failed: failed }, { status: bad[0] ? 400 : 200 })
    }
    if (provider === 'konnect') return new Response(null, { status: 202 })
    if (!bad[0]) return new Response(null, { status: provider === 'openMeter' ? 204 : 200 })
    return Response.json({ message: 'Invalid event' }, { status: 400 })
  }
}
