/** A worker that reports usage and collects invoices at an API with a search by operation ID. */
import { writeFileSync } from 'node:fs'
import { createBillingClient } from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import { defineInvoices } from 'billonce/invoices'
import type { Invoice } from 'billonce/invoices'
import { onTestFinished, vi } from 'vitest'
import { HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { describeSearchApi, SearchApi } from './search-api.ts'
import { openJournalFile, ORDER, travel } from './follow-advice/row.ts'
import type { App } from './follow-advice/row.ts'

/** `charge` is a plain call, and `invoice` goes through `collect`. */
export type Kind = 'usage' | 'invoice' | 'charge'

const OPEN: Invoice = { status: 'open', amount: 5000, currency: 'usd', paymentMethod: 'old', paymentId: null }

export class SearchShop implements App {
  readonly file = openJournalFile()
  readonly flags = [...this.file.flags]
  readonly api = new SearchApi()
  readonly billing: BillingClient
  billedByHand = 0
  readonly #kind: Kind
  readonly #rows = new Map<string, Invoice>()
  readonly #invoices = defineInvoices({
    load: (id) => this.#rows.get(id) ?? OPEN,
    markPaid: (id, { paymentId }) => this.update({ status: 'paid', paymentId }, id),
  })
  #sales = 0

  constructor(kind: Kind, changes: Partial<BillingClientOptions> = {}) {
    const options = {
      baseUrl: 'https://billing.test',
      scope: 'shop/test',
      credentials: {},
      dialect: describeSearchApi(),
      fetch: this.api.fetch,
      ...(kind === 'invoice' && { invoices: this.#invoices }),
      operationIds: 'local',
      retry: { maxAttempts: 1 },
      ...changes,
    } as const
    vi.stubGlobal('clientOptions', options)
    writeFileSync(this.values().module, 'export default clientOptions')

    this.#kind = kind
    this.billing = createBillingClient({ journal: this.file.journal, ...options })
    onTestFinished(() => this.billing.close())
  }

  update(changes: Partial<Invoice>, id = ORDER): void {
    this.#rows.set(id, { ...(this.#rows.get(id) ?? OPEN), ...changes })
  }

  async call(operationId = ORDER): Promise<void> {
    const { billing } = this
    if (this.#kind === 'invoice') await this.#invoices.collect(billing, operationId)
    else if (this.#kind === 'usage') await billing.recordUsage({ meter: 'pages', quantity: 9 }, { operationId })
    else await billing.charge({ amount: 5000, currency: 'usd', paymentMethod: 'old' }, { operationId })
  }

  /** Another customer's write succeeds. Nothing searches yet. */
  async sell(): Promise<void> {
    this.#sales += 1
    travel(5 * MINUTE_MS)
    await this.call(`sale-${this.#sales}`)
    travel(5 * MINUTE_MS)
  }

  /** Sends the write once, during a fault. */
  async fail(fault: SearchApi['fault'] = 503, operationId = ORDER): Promise<void> {
    this.api.fault = fault
    await this.call(operationId)
    this.api.fault = undefined
  }

  /** The worker is back only after the key has expired, or after `ms`. */
  async comeBack(ms = 30 * HOUR_MS): Promise<void> {
    travel(ms)
    await this.billing.resume()
  }

  /** The next sale, and the passes that it lets search. */
  async work(): Promise<void> {
    await this.sell()
    for (let pass = 0; pass < 2; pass += 1) await this.comeBack(3 * MINUTE_MS)
  }

  rerunJob(): Promise<void> {
    return this.call()
  }

  values() {
    return { id: this.api.listBilled(ORDER)[0]?.id, module: this.file.folder.file('billonce.config.mjs') }
  }

  /** It has no goods to ship. */
  count() {
    const billed = this.api.listBilled(ORDER).length + this.billedByHand
    return { billed, shipped: billed }
  }
}
