/** A process with one real client, or `createTenants`. After a crash its calls never settle, but requests already sent still arrive. */
import { apiDialect } from 'billonce'
import type { ApiWrite, BillingClient } from 'billonce'
import { checkoutRoutes } from 'billonce/checkout'
import type { CheckoutRoutes } from 'billonce/checkout'
import type { Dialect } from 'billonce/extend'
import { defineInvoices } from 'billonce/invoices'
import type { Invoices } from 'billonce/invoices'
import { createTenants } from 'billonce/tenants'
import { createClient } from '../../../src/core/client/client.ts'
import { createDeferred } from '../../../src/core/async.ts'
import { openJournal } from '../journal.ts'
import type { JournalUser } from '../journal.ts'
import { createRuntime } from '../process.ts'
import type { Timeline } from '../timeline.ts'
import type { FunctionName, Setting, Write } from './plan.ts'
import type { World } from './world.ts'

export class Worker implements JournalUser {
  readonly owner: string
  /** The `who` of the plan's steps. Fresh clients share it, and support's commands have none. */
  readonly who: number | undefined
  readonly line: Timeline
  readonly billing: Pick<BillingClient, 'close' | 'resume' | 'start' | 'subscribe'>
  readonly getClient: (scope: string) => BillingClient
  readonly invoices: Invoices
  /** When it has crashed, or a call of its journal has failed. */
  readonly troublesAtMs: number[] = []
  isAlive = true
  readonly #crashed = createDeferred()
  readonly #routes = new Map<string, CheckoutRoutes>()
  readonly #world: World

  constructor(world: World, who: number | undefined) {
    const { api, machine, plan, table, workers, writes } = world
    this.#world = world
    this.who = who
    this.line = world.line
    this.owner = `${who === undefined ? 'command' : 'ABC'[who]}${workers.push(this)}`

    const { listings, maxAttempts, operationIds, scopes } = plan.setting
    const send = ((url: string, init: RequestInit) => api.fetch(this, url, init)) as typeof fetch
    this.invoices = defineInvoices(table.describe(this))
    const options = {
      baseUrl: 'https://billing.test/',
      dialect: describeApi(plan.setting),
      operationIds,
      retry: { maxAttempts },
      journal: openJournal(world.disk, this, listings),
      invoices: this.invoices,
      onSettled: writes.createHandlers(),
    }

    if (scopes.length > 1) {
      const tenants = createTenants({
        ...options,
        fetch: send,
        credentials: ({ scope }) => ({ scope, headers: { authorization: scope } }),
      })
      this.billing = tenants
      this.getClient = (scope) => tenants.client(scope)
      // These clients use the global timers, which outlive a crash.
      void this.#crashed.promise.then(() => tenants.close()).catch(() => {})
    } else {
      const runtime = createRuntime(this, { machine, isBrowser: false }, send, plan.seed + workers.length)
      const scope = scopes[0]!
      const client = createClient({ ...options, scope, credentials: { authorization: scope } }, runtime)
      this.billing = client
      this.getClient = () => client
    }

    this.billing.subscribe((event) => {
      if (event.type !== 'state') return
      const state = event.reason ? `${event.to} ${event.reason}` : event.to
      this.note(`stores ${event.key.slice(0, 4)} as ${state}`)
      world.count(`state ${state}`)
    })
  }

  getRoutes(scope: string): CheckoutRoutes {
    const { api, table } = this.#world
    const routes =
      this.#routes.get(scope) ??
      checkoutRoutes(this.getClient(scope), {
        order: async (id) => {
          const { status, amount } = await table.load(this, id)
          return status === 'void' ? undefined : { amount, currency: 'usd', paid: status === 'paid' }
        },
        cancel: ({ receipt }) => {
          const payment = api.payments.find(({ id }) => id === receipt.id)
          if (payment && this.isAlive) api.end(payment, 'declined')
        },
      })

    this.#routes.set(scope, routes)
    return routes
  }

  note(text: string): void {
    this.#world.note(`${this.owner}: ${text}`)
  }

  /** Rejects if the worker crashes first, as a job queue or a page would notice. */
  watch<Result>(work: Promise<Result>): Promise<Result> {
    return Promise.race([work, this.#crashed.promise.then(() => Promise.reject(new Error('The worker has crashed.')))])
  }

  /** Never resolves after a crash. */
  sleep(ms: number): Promise<void> {
    return new Promise((resolve) => this.line.after(ms, () => this.isAlive && resolve()))
  }

  crash(): void {
    if (!this.isAlive) return

    this.isAlive = false
    this.troublesAtMs.push(this.line.nowMs)
    this.note('crashes')
    this.#crashed.resolve()
    this.#world.restartLater(this)
  }

  isGone(owner: string): boolean {
    const { plan, workers } = this.#world
    return plan.setting.seesTheDead && workers.some((other) => other.owner === owner && !other.isAlive)
  }

  takeFault(place: FunctionName | 'journal'): string | undefined {
    const fault = this.#world.faults.find((one) => one.who === this.who && one.place === place && one.times > 0)
    if (!fault || !this.isAlive) return undefined

    fault.skip -= 1
    if (fault.skip >= 0) return undefined

    fault.times -= 1
    if (place === 'journal') this.troublesAtMs.push(this.line.nowMs)
    this.#world.count(`${place} ${fault.how}`)
    return fault.how
  }
}

function describeApi(setting: Setting): Dialect {
  const { checksKeyFirst, hasLookUp, keepsRejections, keyRetentionMs, search, searchesForStatus } = setting
  const describeRoute = (kind: Write['kind']): ApiWrite => ({
    path: `/${kind}`,
    lookUp: search === 'none' ? undefined : `/${kind}?invoice={operationId}`,
    body: (params, { operationId }) => ({ invoice: operationId, ...params, metadata: undefined }),
    read({ json: { status, id, amount, currency } }) {
      if (status === 'paid')
        return { status: 'succeeded', id, ...(amount && { amount }), ...(currency && { currency }) }
      if (status === 'processing') return { status, id }
      if (status === 'requires_action') return { status: 'requires-action', id, url: `https://bank.test/${id}` }
      return status === 'declined' ? { status: 'rejected', id, code: 'card_declined' } : undefined
    },
  })
  const statusPath = search === 'right' && searchesForStatus ? undefined : '/charge/{id}'

  return apiDialect({
    name: 'cards',
    key: { header: 'Idempotency-Key' },
    checksKeyFirst,
    keepsRejections,
    keyRetentionMs,
    ...(hasLookUp && { lookUp: { path: ({ key }) => `keys/${key}` } }),
    writes: {
      charge: { ...describeRoute('charge'), statusPath },
      credits: describeRoute('credits'),
      usage: describeRoute('usage'),
    },
  })
}
