/** The application: its table of invoices, its functions for `defineInvoices`, and its webhook. */
import type { InvoicesOptions } from 'billonce/invoices'
import type { Payment } from './payment.ts'
import { MINUTE_MS } from './plan.ts'
import type { Card, FunctionName, Step } from './plan.ts'
import type { Worker } from './worker.ts'
import type { World } from './world.ts'

export interface Row {
  readonly status: 'open' | 'paid' | 'void'
  readonly amount: number
  readonly paymentMethod: Card | null
  readonly paymentId: string | null
  readonly mayRetryAtMs: number | null
  /** Set if the invoice was paid without billonce. */
  readonly paidOutside: 'transfer' | 'hand' | null
}

/** An invoice at one moment. */
export interface Snapshot {
  readonly invoice: string
  readonly row: Row
  readonly atMs: number
}

/** A run of one of the functions. For `load`, `row` is what it has read, and `atMs` is when the worker got that. */
export interface Call extends Snapshot {
  readonly name: FunctionName
  readonly by: Worker
  readonly paymentId?: string | undefined
  readonly amount?: number
}

const DELAYS_MS: Readonly<Record<string, number>> = { slow: 3000, 'too-slow': 15_000 }

export class Table {
  readonly ids: readonly string[]
  /** Every version of every row, oldest first. */
  readonly versions: Snapshot[] = []
  readonly calls: Call[] = []
  readonly #world: World

  constructor(world: World) {
    this.#world = world
    this.ids = world.plan.setting.cards.map((_, index) => `inv-${index}`)

    for (const [index, paymentMethod] of world.plan.setting.cards.entries()) {
      const row: Row = {
        status: 'open',
        amount: 5000,
        paymentMethod,
        paymentId: null,
        mayRetryAtMs: null,
        paidOutside: null,
      }
      this.versions.push({ invoice: `inv-${index}`, row, atMs: world.line.nowMs })
    }
  }

  getScope(id: string): string {
    const { scopes } = this.#world.plan.setting
    return scopes[this.ids.indexOf(id) % scopes.length]!
  }

  get(id: string): Row {
    return this.versions.findLast(({ invoice }) => invoice === id)!.row
  }

  update(id: string, changes: Partial<Row>): void {
    this.versions.push({ invoice: id, row: { ...this.get(id), ...changes }, atMs: this.#world.line.nowMs })
    this.#world.note(`table: ${id} ${JSON.stringify(changes)}`)
  }

  /** Stores a card as the guide says, with `mayRetryAt`. */
  giveCard(id: string, paymentMethod: Card | null): void {
    this.update(id, { paymentMethod, mayRetryAtMs: this.#world.line.nowMs })
  }

  /** A payment that billonce has not sent must leave no ID in the invoice. */
  payOutside(id: string, paidOutside: 'transfer' | 'hand'): void {
    this.update(id, { status: 'paid', paymentId: null, paidOutside })
  }

  /** Only an open invoice changes. */
  change(id: string, { how, card }: Step & { do: 'change' }): void {
    const { status, amount, paymentMethod } = this.get(id)
    if (status !== 'open') return

    this.#world.count(`change ${how}`)
    switch (how) {
      case 'price':
        // Two prices, so that an invoice also returns to an earlier one.
        return this.update(id, { amount: amount === 5000 ? 4000 : 5000 })
      case 'zero':
        return this.update(id, { amount: 0 })
      case 'void':
        return this.update(id, { status: 'void' })
      case 'transfer':
        return this.payOutside(id, 'transfer')
      case 'card':
        return this.giveCard(id, card)
      case 'card-only':
        return this.update(id, { paymentMethod: card })
      case 'same-card':
        return this.giveCard(id, paymentMethod)
      case 'no-card':
        return this.update(id, { paymentMethod: null })
    }
  }

  /** The application's own webhook. It writes to the table, and tells billonce nothing. */
  receiveWebhook(payment: Payment): void {
    const { line, plan, random } = this.#world
    const { invoice: id, amount } = payment.request
    if (plan.setting.webhook === 'none') return

    line.after([1, 500, 20_000, 10 * MINUTE_MS][Math.floor(random() * 4)]!, () => {
      if (payment.status !== 'paid') return

      if (this.#markPaid(id, payment.id, amount)) this.#world.count('webhook marks paid')
      else if (plan.setting.webhook === 'stores-id' && this.get(id).status !== 'paid') {
        this.update(id, { paymentId: payment.id })
        this.#world.count('webhook stores only the ID')
      }
    })
  }

  /** Reads an invoice for `load`, or for the checkout's `order`. */
  async load(by: Worker, id: string): Promise<Row> {
    const row = await this.#run(by, 'load', () => this.get(id))
    this.calls.push({ name: 'load', by, invoice: id, row, atMs: this.#world.line.nowMs })
    return row
  }

  /** The options of `defineInvoices` in one worker. */
  describe(by: Worker): InvoicesOptions {
    const { line, plan } = this.#world
    const record = (name: FunctionName, id: string, details: Pick<Call, 'amount' | 'paymentId'> = {}): Promise<void> =>
      this.#run(by, name, () => {
        this.calls.push({ name, by, invoice: id, row: this.get(id), atMs: line.nowMs, ...details })
        this.#world.count(name)
        by.note(`${name} ${id} ${details.paymentId ?? ''}`)
      })

    return {
      isInvoice: plan.setting.writes.length > 0 ? (id) => this.ids.includes(id) : undefined,
      load: async (id) => {
        const { mayRetryAtMs, ...row } = await this.load(by, id)
        return { ...row, currency: 'usd', mayRetryAt: mayRetryAtMs === null ? null : new Date(mayRetryAtMs) }
      },
      markPaid: (id, { paymentId, amount }) => this.#run(by, 'markPaid', () => this.#markPaid(id, paymentId, amount)),
      onPaid: (id, { paymentId, amount }) => record('onPaid', id, { paymentId, amount }),
      onDeclined: plan.setting.hasOnDeclined ? (id) => record('onDeclined', id) : undefined,
      onActionRequired: plan.setting.hasOnActionRequired
        ? (id, { url }) => record('onActionRequired', id, { paymentId: url?.split('/').at(-1) })
        : undefined,
    }
  }

  #markPaid(id: string, paymentId: string, amount: number): boolean {
    const row = this.get(id)
    const isOwed = row.status === 'open' && row.amount === amount
    if (isOwed) this.update(id, { status: 'paid', paymentId })
    return isOwed
  }

  /** Runs one query. The table can change while the query or its result is on its way. */
  async #run<Result>(by: Worker, name: FunctionName, query: () => Result): Promise<Result> {
    const { random } = this.#world
    const fault = by.takeFault(name)
    if (fault) by.note(`its ${name} ${fault}`)

    const delayMs = DELAYS_MS[fault ?? ''] ?? 20
    const beforeMs = Math.floor(random() * delayMs)
    if (fault === 'crash-before') by.crash()
    await by.sleep(beforeMs)
    if (fault === 'throws') throw new Error('The database is down.')

    const result = query()
    if (fault === 'crash-after') by.crash()
    await by.sleep(delayMs - beforeMs)
    if (fault === 'throws-after') throw new Error('The connection was lost.')
    return result
  }
}
