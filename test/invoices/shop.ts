/** A shop with one table of invoices, and the ways in which its workers can run. */
import { writeFileSync } from 'node:fs'
import { createBillingClient, memoryJournal, setLogger } from 'billonce'
import type { BillingClient, BillingClientOptions, WriteOptions } from 'billonce'
import { findAlerts, recordEvidence } from 'billonce/admin'
import { checkoutRoutes } from 'billonce/checkout'
import type { JournalStore } from 'billonce/extend'
import { defineInvoices } from 'billonce/invoices'
import type { CollectOptions, Invoice, Invoices, InvoicesOptions } from 'billonce/invoices'
import { createTenants } from 'billonce/tenants'
import { expect, onTestFinished, vi } from 'vitest'
import { MINUTE_MS } from '../../src/core/util/time.ts'
import { billonce, temporaryFolder } from '../cli/cli.ts'
import { advanceTime, settled } from '../support/world.ts'
import { CardApi, describeApi } from './card-api.ts'

export const ID = 'inv-1'
export const SCOPE = 'shop/test'
export const REF = { kind: 'charge', operationId: ID }
export const BY = { by: 'Ada', why: 'checked' }

/**
 * - `start`: one client with `start()`, in virtual time.
 * - `client`: one client, whose jobs wait for their outcome, and `resume()`.
 * - `fresh`, `tenants`: a new client, or new `createTenants`, for each job and each `resume()`.
 * - `command`: `billonce resume --config`.
 */
export type Driver = 'start' | 'client' | 'fresh' | 'tenants' | 'command'

type Row = { -readonly [Name in keyof Invoice]: Invoice[Name] }

export interface ShopOptions {
  readonly driver?: Driver
  readonly journal?: JournalStore
  readonly table?: Partial<InvoicesOptions>
  readonly client?: Partial<BillingClientOptions>
}

export class Shop {
  readonly api = new CardApi()
  readonly invoice: Row = { status: 'open', amount: 5000, currency: 'usd', paymentMethod: 'old', paymentId: null }
  /** The application's callbacks that have run, such as `paid` or `declined no-card`. */
  readonly calls: string[] = []
  readonly logs: string[] = []
  readonly table: InvoicesOptions
  readonly invoices: Invoices
  readonly driver: Driver
  options: BillingClientOptions & { readonly journal: JournalStore }
  #client: BillingClient | undefined
  #aheadMs = 0

  constructor({ driver = 'start', journal = memoryJournal(), table, client }: ShopOptions = {}) {
    this.driver = driver
    this.table = {
      load: () => ({ ...this.invoice }),
      markPaid: (_id, { paymentId, amount }) => {
        if (this.invoice.status === 'open' && this.invoice.amount === amount) this.update({ status: 'paid', paymentId })
      },
      onPaid: () => this.calls.push('paid'),
      onDeclined: (_id, { code }) => this.calls.push(`declined ${code}`),
      onActionRequired: (_id, { url }) => this.calls.push(`confirm ${url}`),
      ...table,
    }
    this.invoices = defineInvoices(this.table)
    this.options = {
      baseUrl: 'https://billing.test',
      scope: SCOPE,
      credentials: ({ scope }) => ({ scope, headers: { authorization: scope } }),
      dialect: describeApi(),
      fetch: this.api.fetch,
      invoices: this.invoices,
      operationIds: 'local',
      retry: { maxAttempts: 1 },
      ...client,
      journal,
    }

    const log = (...parts: unknown[]): void => void this.logs.push(parts.join(' '))
    setLogger({ warn: log, error: log })
    onTestFinished(() => setLogger(undefined))
    if (driver === 'start') return

    // A database needs real timers, so only the date moves.
    const { now } = Date
    const spy = vi.spyOn(Date, 'now').mockImplementation(() => now() + this.#aheadMs)
    onTestFinished(() => spy.mockRestore())
  }

  update(changes: Partial<Row>): void {
    Object.assign(this.invoice, changes)
  }

  /** The customer gives a card, as the guide's `saveCard` stores it. */
  giveCard(paymentMethod: string): void {
    this.update({ paymentMethod, mayRetryAt: new Date(Date.now()) })
  }

  /** The client of the drivers that keep one. */
  get client(): BillingClient {
    if (this.#client) return this.#client

    this.#client = this.openClient()
    if (this.driver === 'start') this.#client.start()
    return this.#client
  }

  /** A client without background delivery. */
  openClient(): BillingClient {
    const client = createBillingClient(this.options)
    onTestFinished(() => client.close({ withinMs: 0 }))
    return client
  }

  /** Ends the process without waiting for its work, and deploys these changes. */
  async restart(changes: Partial<BillingClientOptions> = {}): Promise<void> {
    await this.wait(this.#client?.close({ withinMs: 0 }) ?? Promise.resolve())
    this.#client = undefined
    this.options = { ...this.options, ...changes, journal: changes.journal ?? this.options.journal }
  }

  wait<T>(work: Promise<T>): Promise<T> {
    return this.driver === 'start' ? settled(work) : work
  }

  /** Runs application code in a process of the shop. */
  async run<T>(work: (billing: BillingClient) => Promise<T>): Promise<T> {
    if (this.driver === 'start' || this.driver === 'client') return await this.wait(work(this.client))

    if (this.driver === 'tenants') {
      await using tenants = this.#createTenants()
      return await work(tenants.client(SCOPE))
    }

    await using billing = createBillingClient(this.options)
    return await work(billing)
  }

  /** Runs the invoice's job, and lets its first attempt end. */
  job(options?: CollectOptions) {
    const background = this.driver !== 'client' && this.driver !== 'command'
    return this.run(async (billing) => {
      const outcome = await this.invoices.collect(billing, ID, options ?? { background })
      if (background)
        await (this.driver === 'start' ? new Promise((resolve) => setTimeout(resolve, 1)) : billing.resume())
      return outcome
    })
  }

  /** Charges the invoice's price without the layer. */
  charge(paymentMethod: string, options: Partial<WriteOptions<never>> = {}) {
    const params = { amount: Number(this.invoice.amount), currency: 'usd', paymentMethod, metadata: { invoice: ID } }
    return this.run((billing) => billing.charge(params, { operationId: ID, ...options }))
  }

  /** Pays in the checkout with this card, or only opens the page. Returns the response's body. */
  visitCheckout(paymentMethod?: string): Promise<unknown> {
    const price = { amount: Number(this.invoice.amount), currency: 'usd' }
    const headers = { 'content-type': 'application/json', 'idempotency-key': crypto.randomUUID() }
    const body = JSON.stringify({ operationId: ID, ...price, paymentMethod })
    const request = paymentMethod
      ? new Request('https://shop.test/billing/charges', { method: 'POST', headers, body })
      : new Request(`https://shop.test/billing/charges/${ID}`)

    return this.run(async (billing) => {
      const routes = checkoutRoutes(billing, { order: () => ({ ...price, paid: this.invoice.status === 'paid' }) })
      return await (await routes.handle(request)).json()
    })
  }

  /** Lets time pass. Without `start()`, background work runs at this interval. */
  async work(minutes = 15, intervalMinutes = 5): Promise<void> {
    if (this.driver === 'start') {
      void this.client
      return await advanceTime(minutes * MINUTE_MS)
    }

    for (let passed = 0; passed < minutes; passed += intervalMinutes) {
      this.#aheadMs += intervalMinutes * MINUTE_MS
      await this.#resume()
    }
  }

  async recordNotApplied(): Promise<void> {
    await this.run((billing) => recordEvidence(billing, REF, { source: 'decision', ...BY, found: 'not-applied' }))
  }

  /** Each alert's reason and detail, however young it is. */
  async listAlerts(): Promise<string[]> {
    const alerts = await this.wait(findAlerts(this.options.journal, { olderThanMs: 0, scope: SCOPE }))
    return alerts.map((alert) => ('detail' in alert ? `${alert.reason} ${alert.detail}` : alert.reason))
  }

  /** Runs a command with the shop's options as its config module. */
  async runCommand(...args: string[]) {
    const folder = temporaryFolder()
    const config = folder.file('billonce.config.mjs')
    writeFileSync(config, 'export default shopOptions')

    // The command closes the journal of its config.
    vi.stubGlobal('shopOptions', { ...this.options, journal: { ...this.options.journal, close: async () => {} } })
    return await billonce([...args, '--config', config]).finally(() => folder.remove())
  }

  async #resume(): Promise<void> {
    if (this.driver === 'command') {
      const { code, stderr } = await this.runCommand('resume')
      expect([0, 1], stderr).toContain(code)
    } else if (this.driver === 'tenants') {
      await using tenants = this.#createTenants()
      await tenants.resume()
    } else await this.run((billing) => billing.resume())
  }

  #createTenants() {
    const { scope: _scope, ...options } = this.options
    return createTenants({ ...options, credentials: ({ scope }) => ({ scope, headers: { authorization: scope } }) })
  }
}
