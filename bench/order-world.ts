/** A usage API that keeps each customer's last value, and the workers that report to it, in virtual time. */
import type { BillingClient, BillingClientOptions } from 'billonce'
import { Timeline } from '../test/simulation/timeline.ts'
import { seeded } from '../test/support/seeded.ts'
import type { Library } from './versions.ts'

export interface Usage {
  readonly customer: string
  readonly quantity: number
}

export const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

export class World {
  readonly library: Library
  readonly random: () => number
  readonly journal: NonNullable<BillingClientOptions['journal']>
  requests = 0
  /** A request takes between a half and one and a half of this. */
  latencyMs = 100
  /** Returns the error response for an event, if it gets one. */
  fail: (usage: Usage) => Response | false | undefined = () => undefined
  /** How long each billed event has waited since its call. */
  readonly waitsMs: number[] = []
  /** When each event that is not billed yet was recorded, by its quantity. */
  readonly open: Map<number, number> = new Map()
  readonly #reported = new Map<string, number>()
  readonly #stored = new Map<string, number>()
  #count = 0

  constructor(library: Library, seed: number) {
    this.library = library
    this.random = seeded(seed)
    this.journal = library.memoryJournal()
  }

  /** The number of customers whose stored value is not the last that was reported. */
  get wrong(): number {
    return [...this.#reported].filter(([customer, value]) => this.#stored.get(customer) !== value).length
  }

  get customers(): number {
    return this.#reported.size
  }

  get options(): Omit<BillingClientOptions, 'scope'> {
    return { baseUrl: 'https://billing.test', operationIds: 'local', journal: this.journal, fetch: this.#fetch }
  }

  openClient(options?: Partial<BillingClientOptions>): BillingClient {
    return this.library.createBillingClient({ ...this.options, scope: 'shop', ...options })
  }

  /** Each event has another quantity, which is also its ID. */
  record(billing: BillingClient, customer: string, { background = true } = {}): Promise<unknown> {
    const quantity = (this.#count += 1)
    this.open.set(quantity, Date.now())
    this.#reported.set(customer, quantity)

    const usage = { meter: 'seats', quantity, customer, occurredAt: new Date() }
    const operationId = `event-${quantity}`
    return billing.recordUsage(usage, background ? { operationId, background } : { operationId })
  }

  /** Takes the events of one request halfway through its time, all or none. */
  async receive(events: readonly Usage[]): Promise<Response | undefined> {
    this.requests += 1
    await sleep(this.latencyMs * (0.25 + this.random() / 2))

    const error = events.map(this.fail).find(Boolean) || undefined
    for (const { customer, quantity } of error ? [] : events) {
      const recordedAtMs = this.open.get(quantity)
      if (recordedAtMs === undefined) continue

      this.open.delete(quantity)
      this.waitsMs.push(Date.now() - recordedAtMs)
      this.#stored.set(customer, quantity)
    }

    await sleep(this.latencyMs * (0.25 + this.random() / 2))
    return error
  }

  /** Lets this many requests a second through. */
  limit(perSecond: number, status: number, headers: Record<string, string> = {}): void {
    let tokens = perSecond
    let atMs = Date.now()
    this.fail = () => {
      tokens = Math.min(perSecond, tokens + ((Date.now() - atMs) * perSecond) / 1000)
      atMs = Date.now()
      if (tokens < 1) return new Response(null, { status, headers })
      tokens -= 1
      return undefined
    }
  }

  /** Waits until no more than `left` events are open, for two hours at most. */
  async drain(left = 0): Promise<void> {
    for (let seconds = 0; this.open.size > left && seconds < 7200; seconds += 1) await sleep(1000)
  }

  readonly #fetch: typeof fetch = async (_, init) => {
    const usage = JSON.parse(init?.body as string) as Usage
    return (await this.receive([usage])) ?? Response.json({ ...usage, id: `use_${usage.quantity}` })
  }
}

export async function play(library: Library, seed: number, history: (world: World) => Promise<void>): Promise<World> {
  const line = new Timeline()
  const restore = line.replaceGlobals(seeded(seed))
  try {
    const world = new World(library, seed)
    let hasEnded = false
    const ended = history(world).finally(() => (hasEnded = true))
    await line.pass(Infinity, () => hasEnded)
    await ended
    return world
  } finally {
    restore()
  }
}
