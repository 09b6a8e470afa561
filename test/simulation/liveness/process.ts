/** A process that uses billonce through its public API, and counts its requests and the journal rows that it reads. */
import { createBillingClient, standard } from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { createTenants } from 'billonce/tenants'
import type { Transport } from '../../../src/core/transport/transport.ts'
import type { World } from './world.ts'

/** Creates a new promise each time, because a shared one would retain all its waiters in memory. */
const never = (): Promise<never> => new Promise(() => {})

export class Process {
  readonly name: string
  readonly billing: Pick<BillingClient, 'start' | 'resume' | 'close'>
  readonly client: (tenant: number) => BillingClient
  isAlive = true
  requests = 0
  rows = 0
  /** The rows of writes that were made before this process began. */
  olderRows = 0
  readonly #world: World
  readonly #beganAtMs: number
  readonly #isCut: boolean

  /** @param isCut whether the host's limit on requests applies */
  constructor(world: World, name: string, isCut = false) {
    const { keyRetentionMs, operationIds, tenants } = world.plan.setting
    this.name = name
    this.#world = world
    this.#beganAtMs = world.line.nowMs
    this.#isCut = isCut
    const options = {
      baseUrl: 'https://billing.test/',
      operationIds,
      dialect: standard(keyRetentionMs > 0 ? { keyRetentionMs } : { withoutKey: ['usage', 'charge'] }),
      journal: this.#openJournal(),
      fetch: Object.assign<typeof fetch, object>(never, { transport: this.#transport }),
      credentials: ({ scope }: { readonly scope: string }) => {
        if (!/^org_\d$/.test(scope)) return never()
        const state = scope === 'org_0' ? world.now.credentials : 'valid'
        if (state === 'missing') throw new Error('Nobody is signed in.')
        return { scope, headers: { authorization: state === 'valid' ? scope : 'expired' } }
      },
    } satisfies Partial<BillingClientOptions>
    if (tenants > 1) {
      const all = createTenants(options)
      this.billing = all
      this.client = (tenant) => all.client(`org_${tenant}`)
    } else {
      const client = createBillingClient({ ...options, scope: 'org_0' })
      this.billing = client
      this.client = () => client
    }
  }

  /** From now on the process reaches neither the journal nor the network. `close()` only stops its timers. */
  kill(): void {
    if (!this.isAlive) return
    this.isAlive = false
    this.billing.close().catch(() => {})
  }

  readonly #transport: Transport = async (url, init = {}, maySend) => {
    const { cut, platform, signsBody } = this.#world.plan.setting
    this.requests += 1
    const isOverLimit = this.#isCut && this.requests > (cut?.limit ?? Infinity)
    if (isOverLimit && cut?.by === 'kill-after-requests') this.kill()
    if (!this.isAlive) return await never()
    const isRefusedByHost = isOverLimit && cut?.by === 'throw-after-requests'
    // Node's `fetch` reads the body only once the connection is open, so a failure before that proves "not sent".
    const isUnsent = platform === 'server' && this.#world.now.network === 'refused' && !isRefusedByHost
    if (!isUnsent && !maySend()) throw new Error('It is too late to send this request.')
    const isBlocked = isRefusedByHost || (signsBody && typeof init.body !== 'string')
    const response = await this.#world.send(this, url as string, init, isBlocked)
    return this.isAlive ? response : await never()
  }

  /** Wraps every method of the shared store, including optional ones, with its latency and the counters. */
  #openJournal(): JournalStore {
    const world = this.#world
    const own = { durable: true, owner: this.name, isGone: async () => false, close: async () => {} }
    const call = async (name: string, method: (...args: unknown[]) => unknown, args: unknown[]): Promise<unknown> => {
      if (world.now.journalMs > 0) await world.sleep(world.now.journalMs)
      if (!this.isAlive) return await never()
      const result = await method.apply(world.store, args)
      if ((name === 'insert' && Object(result).inserted) || (name === 'replace' && result))
        world.recordStored(this, args[0] as JournalEntry)
      for (const row of [Object(result).entries, result].flat()) {
        const { namedAtMs } = Object(row) as Partial<JournalEntry>
        if (namedAtMs !== undefined) this.rows += 1
        if (namedAtMs !== undefined && namedAtMs < this.#beganAtMs) this.olderRows += 1
      }
      return result
    }
    return new Proxy(world.store, {
      get(store, name: string) {
        const member: unknown = Reflect.get(name in own ? own : store, name)
        if (name in own || typeof member !== 'function') return member
        return (...args: unknown[]) => call(name, member as () => unknown, args)
      },
    })
  }
}
