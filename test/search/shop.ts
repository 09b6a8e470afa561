/** A shop whose API has a search, with other customers whose sales can be its controls. It needs `virtualTime()`. */
import { createBillingClient, jsonWrite, memoryJournal, NotCancelableError, setLogger } from 'billonce'
import type { BillingClient, WriteOptions } from 'billonce'
import { acknowledgeAlert, findAlerts } from 'billonce/admin'
import type { Alert } from 'billonce/admin'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { defineInvoices } from 'billonce/invoices'
import type { Invoice, Invoices, InvoicesOptions } from 'billonce/invoices'
import type { TenantsOptions } from 'billonce/tenants'
import { expect, onTestFinished } from 'vitest'
import { HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { CUT_OFF, SearchApi } from './api.ts'
import { holdTimeIn, runFor, runUntil, skipTime } from './clock.ts'
import { describeApi } from './dialect.ts'
import type { End } from './ends.ts'
import { DRIVERS, runCommand, runInFreshClient } from './workers.ts'
import type { Driver, Work, Worker } from './workers.ts'

/** The operation that a test is about. */
export const ID = 'order-9'
export const SCOPE = 'desks/test'
export const OTHER_SCOPE = 'chairs/test'
export const PRICE = { amount: 5000, currency: 'usd', paymentMethod: 'old' } as const
export const BAD_CARD = { changes: { paymentMethod: 'bad' } }

/** An `invoice` is a charge of `invoices.collect`, and a `charge` is any other. */
export type Write = 'invoice' | 'charge' | 'usage' | 'credits' | 'refund'

export interface ShopOptions {
  /** @default `resume()` */
  readonly driver?: Driver | undefined
  readonly journal?: JournalStore | undefined
  readonly client?: Partial<TenantsOptions> | undefined
  /** What the shop sells. @default `invoice` */
  readonly write?: Write | undefined
  /** @default only `SCOPE`, unless the driver is for tenants */
  readonly scopes?: readonly string[] | undefined
  /** Fires every timer of a long wait, which is slow. */
  readonly isContinuous?: boolean | undefined
}

export interface Sale {
  readonly id?: string
  readonly scope?: string
  readonly write?: Write
  readonly meter?: string
  readonly usage?: { readonly customer?: string | undefined; readonly quantity?: number }
  /** The fields in which the invoice, or the plain charge, differs from its last state. */
  readonly changes?: Partial<Invoice>
  readonly background?: boolean
  readonly options?: Pick<WriteOptions, 'eventAtMs' | 'sendBeforeMs'>
}

const refund = jsonWrite({ kind: 'refund', path: 'refunds' })

export class Shop {
  readonly api = new SearchApi()
  readonly logs: string[] = []
  readonly table: InvoicesOptions
  options: TenantsOptions & { readonly journal: JournalStore }
  readonly #collector: Invoices
  readonly #driver: Driver
  readonly #write: Write
  readonly #scopes: readonly string[]
  readonly #isContinuous: boolean
  /** Both by scope and ID. */
  readonly #invoices = new Map<string, Invoice>()
  readonly #calls = new Map<string, string[]>()
  #worker: Worker | undefined
  #saleCount = 0

  constructor({ driver = 'resume()', journal, client, write = 'invoice', scopes, isContinuous }: ShopOptions = {}) {
    this.#driver = driver
    this.#write = write
    this.#scopes = scopes ?? (driver.startsWith('tenants') ? [OTHER_SCOPE, SCOPE] : [SCOPE])
    this.#isContinuous = isContinuous ?? false

    const noteCall =
      (name: string) =>
      (id: string, { scope }: { scope: string }) =>
        this.#calls.set(scope + id, [...(this.#calls.get(scope + id) ?? []), name])
    this.table = {
      isInvoice: (id, { scope }) => this.#invoices.has(scope + id),
      load: (id, { scope }) => this.#invoices.get(scope + id),
      markPaid: (id, { amount, paymentId, scope }) => {
        const invoice = this.#invoices.get(scope + id)
        if (invoice?.status === 'open' && invoice.amount === amount)
          this.update({ status: 'paid', paymentId }, id, scope)
      },
      onPaid: noteCall('paid'),
      onDeclined: noteCall('declined'),
      onActionRequired: noteCall('confirm'),
    }
    this.#collector = defineInvoices(this.table)
    this.options = {
      baseUrl: 'https://billing.test',
      credentials: ({ scope }) => ({ scope, headers: { authorization: scope } }),
      dialect: describeApi(),
      fetch: this.api.fetch,
      invoices: this.#collector,
      onSettled: { charge() {}, credits() {} },
      retry: { maxAttempts: 2 },
      writes: [refund],
      ...client,
      journal: holdTimeIn(journal ?? memoryJournal()),
    }

    const log = (...parts: unknown[]): void => void this.logs.push(parts.join(' '))
    setLogger({ warn: log, error: log })
    onTestFinished(async () => {
      await this.#worker?.close()
      setLogger(undefined)
    })
  }

  /** Ends the worker. The next one has these options. */
  async deploy(changes: Partial<TenantsOptions> = {}): Promise<void> {
    if (this.#worker) await runUntil(this.#worker.close())
    this.#worker = undefined
    this.options = { ...this.options, ...changes, journal: changes.journal ?? this.options.journal }
  }

  /** Runs application code in the worker's process. */
  run<T>(work: Work<T>, scope = SCOPE): Promise<T> {
    return runUntil(this.#getWorker().run(scope, work))
  }

  /** Runs application code in a process that ends afterwards. */
  runElsewhere<T>(work: Work<T>, changes: Partial<TenantsOptions> = {}): Promise<T> {
    return runUntil(runInFreshClient({ ...this.options, ...changes }, SCOPE, work))
  }

  /** Another process that lives until the test ends. */
  openClient(changes: Partial<TenantsOptions> = {}): BillingClient {
    const client = createBillingClient({ ...this.options, ...changes, scope: SCOPE })
    onTestFinished(() => client.close({ withinMs: 0 }))
    return client
  }

  runCommand(...args: string[]) {
    return runUntil(runCommand(this.options, ...args))
  }

  /** Gives the worker one turn. */
  async work(): Promise<void> {
    await runUntil(this.#getWorker().deliver())
  }

  /** Lets time pass without a sale. The worker has a turn at the end. */
  async wait(ms: number): Promise<void> {
    await (this.#isContinuous ? runFor(ms) : skipTime(ms))
    await this.work()
  }

  update(changes: Partial<Invoice>, id = ID, scope = SCOPE): void {
    const invoice = this.#invoices.get(scope + id) ?? { ...PRICE, status: 'open', paymentId: null }
    this.#invoices.set(scope + id, { ...invoice, ...changes })
  }

  /** Makes the call for a sale on this client. */
  call(billing: BillingClient, sale: Sale = {}) {
    const { id = ID, scope = SCOPE, write = this.#write, meter = 'exports', changes = {}, background } = sale
    const options = { operationId: id, background, ...sale.options }

    if (write === 'usage') return billing.recordUsage({ meter, quantity: 3, ...sale.usage }, options)
    if (write === 'credits') return billing.consumeCredits({ amount: 5 }, options)
    if (write === 'refund') return billing.write(refund, { amount: 5 }, options)
    if (write === 'charge')
      return billing.charge({ ...PRICE, paymentMethod: changes.paymentMethod ?? PRICE.paymentMethod }, options)

    this.update(changes, id, scope)
    return this.#collector.collect(billing, id, { background })
  }

  async bill(sale: Sale = {}): Promise<void> {
    await this.run<unknown>((billing) => this.call(billing, sale), sale.scope)
  }

  /** The outage begins, so that no request for this sale arrives. */
  async lose(sale: Sale = {}): Promise<void> {
    const { length } = this.api.writes
    this.api.down = 503
    await this.bill(sale)
    expect(this.api.writes.length, 'requests').toBeGreaterThan(length)
  }

  /** This sale takes effect, and the outage begins before its response. */
  async cutOff(sale: Sale = {}): Promise<void> {
    this.api.faults = [CUT_OFF]
    await this.bill(sale)
    expect(this.api.faults, 'faults that no request has met').toEqual([])
  }

  /** Keeps the API down for this long. By default, that is longer than it keeps a key. */
  async endOutage(afterMs: number = 30 * HOUR_MS): Promise<void> {
    await this.wait(afterMs)
    this.api.down = undefined
  }

  /** Five minutes later, another customer of each tenant pays. The worker gets no turn. */
  async sell(sale: Sale = {}): Promise<void> {
    await skipTime(5 * MINUTE_MS)
    for (const scope of sale.scope ? [sale.scope] : this.#scopes)
      await this.bill({ id: `sale-${(this.#saleCount += 1)}-of-another`, ...sale, scope })
    await skipTime(1000)
  }

  /** A sale, and then a turn of the worker. */
  async trade(sale: Sale = {}): Promise<void> {
    await this.sell(sale)
    await this.work()
  }

  /** The outage lasts 30 hours, and then another customer pays. */
  async recover(): Promise<void> {
    await this.endOutage()
    await this.trade()
  }

  async loseAndRecover(sale: Sale = {}): Promise<void> {
    await this.lose(sale)
    await this.recover()
  }

  async cutOffAndRecover(sale: Sale = {}): Promise<void> {
    await this.cutOff(sale)
    await this.recover()
  }

  /** The invoice changes during an outage of ten minutes, and then another customer pays. */
  async changeAndRecover(changes: Partial<Invoice>): Promise<void> {
    this.update(changes)
    await this.endOutage(10 * MINUTE_MS)
    await this.trade()
    // A pass leaves the charge that a handler stores to the next one.
    await this.work()
  }

  /** Stores a sale without sending it. */
  async queue(sale: Sale): Promise<void> {
    const credentials = () => Promise.reject(new Error('This process has no credentials.'))
    await this.runElsewhere<unknown>((billing) => this.call(billing, { ...sale, background: true }), { credentials })
  }

  /** Repeats the call, until the entry no longer lists the attempts that it has now. */
  async dropAttempts(sale: Sale = {}): Promise<void> {
    const { attemptsBegun } = await this.getEntry(sale.id)
    const retry = { maxAttempts: 32, deadlineMs: HOUR_MS }
    await this.runElsewhere<unknown>((billing) => this.call(billing, sale), { retry })
    expect((await this.getEntry(sale.id)).attempts[0]?.number, 'first listed attempt').toBeGreaterThan(attemptsBegun)
  }

  async failToCancel(): Promise<void> {
    const { key } = await this.getEntry()
    await expect(this.run((billing) => billing.cancel({ key }))).rejects.toThrow(NotCancelableError)
  }

  async acknowledge(): Promise<void> {
    const [alert] = await runUntil(findAlerts(this.options.journal, { olderThanMs: 0 }))
    expect(alert).toMatchObject({ operationId: ID })
    await acknowledgeAlert(this.options.journal, alert as never, { by: 'Ada', why: 'done by hand' })
  }

  /** The operation's newest entry. */
  async getEntry(operationId = ID): Promise<JournalEntry> {
    const { entries } = await this.options.journal.list({ operationId, scope: SCOPE }, 100)
    return entries.at(-1)!
  }

  /** The alerts that a monitor gets now. */
  async listDueAlerts(): Promise<string[]> {
    return (await runUntil(findAlerts(this.options.journal))).map(describeAlert)
  }

  /** Here an alert counts however young it is. */
  async getEnd({ id = ID, scope = SCOPE }: Sale = {}): Promise<End> {
    const alerts = await runUntil(findAlerts(this.options.journal, { olderThanMs: 0, scope }))
    return {
      billed: this.api.listBilled(id, scope),
      calls: this.#calls.get(scope + id) ?? [],
      alerts: alerts.filter((alert) => 'operationId' in alert && alert.operationId === id).map(describeAlert),
    }
  }

  /** Fields that are left out must be empty. */
  async expectEnd(end: Partial<End>, sale: Sale = {}): Promise<void> {
    expect(await this.getEnd(sale)).toEqual({ billed: [], calls: [], alerts: [], ...end })
  }

  #getWorker(): Worker {
    return (this.#worker ??= DRIVERS[this.#driver](this.options, this.#scopes))
  }
}

/** A shop that has had one sale, which can be the earlier control. */
export async function openShop(options: ShopOptions = {}): Promise<Shop> {
  const shop = new Shop(options)
  await shop.sell()
  return shop
}

/** The detail of `not-owed` is a payment's ID, which depends on the number of other sales. */
function describeAlert(alert: Alert): string {
  return 'detail' in alert && alert.reason !== 'not-owed' ? `${alert.reason} ${alert.detail}` : alert.reason
}
