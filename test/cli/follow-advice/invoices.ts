/** A worker that collects one invoice with `billonce/invoices`. */
import { writeFileSync } from 'node:fs'
import { createBillingClient } from 'billonce'
import type { BillingClient } from 'billonce'
import { defineInvoices } from 'billonce/invoices'
import type { Invoice, InvoicesOptions } from 'billonce/invoices'
import { onTestFinished, vi } from 'vitest'
import { DAY_MS, MINUTE_MS } from '../../../src/core/util/time.ts'
import { CardApi, describeApi } from '../../invoices/card-api.ts'
import { defineRows, openJournalFile, ORDER, travel } from './row.ts'
import type { App, Step } from './row.ts'

class Worker implements App {
  readonly file = openJournalFile()
  readonly flags = this.file.flags
  readonly api = new CardApi()
  invoice: Invoice = { status: 'open', amount: 5000, currency: 'usd', paymentMethod: 'old', paymentId: null }
  parcels = 0
  /** Payments by hand, minus refunds. */
  corrections = 0
  #billing!: BillingClient
  #invoices!: ReturnType<typeof defineInvoices>

  constructor() {
    writeFileSync(this.values().module, 'export default clientOptions')
    this.deploy({})
  }

  deploy(changes: Partial<InvoicesOptions>, path?: string): void {
    this.#invoices = defineInvoices({
      load: () => this.invoice,
      markPaid: (_id, { paymentId }) => this.update({ status: 'paid', paymentId }),
      onPaid: () => (this.parcels += 1),
      ...changes,
    })
    const options = {
      baseUrl: 'https://billing.test',
      scope: 'shop/test',
      credentials: {},
      dialect: describeApi({}, path),
      fetch: this.api.fetch,
      invoices: this.#invoices,
      operationIds: 'local',
      retry: { maxAttempts: 1 },
    } as const
    vi.stubGlobal('clientOptions', options)
    const billing = createBillingClient({ journal: this.file.journal, ...options })
    onTestFinished(() => billing.close())
    this.#billing = billing
  }

  update(changes: Partial<Invoice>): void {
    this.invoice = { ...this.invoice, ...changes }
  }

  async runJob(): Promise<void> {
    await this.#invoices.collect(this.#billing, ORDER)
  }

  async work(): Promise<void> {
    for (let pass = 0; pass < 3; pass += 1) {
      travel(3 * MINUTE_MS)
      await this.#billing.resume()
    }
  }

  async rerunJob(): Promise<void> {
    this.api.fault = undefined
    await this.runJob()
  }

  billByHand(): void {
    this.corrections += 1
    this.parcels += 1
  }

  values() {
    return { id: this.api.payments.at(-1)?.id, module: this.file.folder.file('billonce.config.mjs') }
  }

  count() {
    return { billed: this.api.charged.length + this.corrections, shipped: this.parcels }
  }
}

/** The job runs during a fault, and then the invoice changes. */
const changedDuring =
  (fault: CardApi['fault'], changes: Partial<Invoice>, waitMs = 0) =>
  async (app: Worker): Promise<void> => {
    app.api.fault = fault
    await app.runJob()
    app.update(changes)
    travel(waitMs)
    await app.work()
  }
const withCard =
  (paymentMethod: string) =>
  (app: Worker): Promise<void> => (app.update({ paymentMethod }), app.runJob())

const recover = (app: Worker): void => void (app.api.fault = undefined)
const close = (app: Worker): void => app.update({ status: 'void' })
const runJob = (app: Worker): Promise<void> => app.rerunJob()
const giveCard = (app: Worker): Promise<void> => {
  app.update({ paymentMethod: 'new', mayRetryAt: new Date() })
  return app.rerunJob()
}

const APPLIED: Step<Worker> = { alert: 'unknown', heed: /Do not refund anything yet/, choose: /If it took effect:/ }
const NOT_APPLIED: Step<Worker> = {
  alert: 'unknown',
  heed: /close the invoice before you record "not applied"/,
  choose: /If it had no effect/,
  before: recover,
}

export const INVOICE_ROWS = defineRows(
  () => new Worker(),
  [
    {
      name: 'an invoice was voided after a lost response, and its payment is refunded',
      cause: changedDuring('lost', { status: 'void' }),
      steps: [
        APPLIED,
        { alert: 'not-owed', choose: /refund it unless it is refunded/, before: (app) => (app.corrections -= 1) },
      ],
      billed: 0,
    },
    {
      name: 'an invoice was repriced during its payment, which is kept',
      async cause(app) {
        app.api.onPayment = () => app.update({ amount: 4900 })
        await app.runJob()
      },
      steps: [
        {
          alert: 'not-owed',
          choose: /mark the invoice as paid with that ID\. Ship the order yourself/,
          before(app) {
            app.update({ status: 'paid', paymentId: 'pay_1' })
            app.parcels += 1
          },
        },
      ],
      billed: 1,
    },
    {
      name: 'an invoice was repriced during its payment, which is refunded',
      async cause(app) {
        app.api.onPayment = () => app.update({ amount: 4900 })
        await app.runJob()
      },
      steps: [
        {
          alert: 'not-owed',
          choose: /refund it unless it is refunded\. If the invoice is open, close it/,
          before(app) {
            app.corrections -= 1
            close(app)
          },
        },
      ],
      billed: 0,
    },
    {
      name: "an invoice's card was replaced after a lost response",
      cause: changedDuring('lost', { paymentMethod: 'new' }),
      steps: [APPLIED],
      billed: 1,
    },
    {
      name: 'an invoice was repriced after a 503, and its job charges it',
      cause: changedDuring(503, { amount: 4000 }),
      steps: [NOT_APPLIED, { alert: 'rejected', choose: /If it is owed, run the invoice's job/, before: runJob }],
      billed: 1,
    },
    {
      name: "an invoice's card was replaced after a 503, and a retry charges the new one",
      cause: changedDuring(503, { paymentMethod: 'new' }),
      steps: [NOT_APPLIED, { alert: 'rejected', choose: /present card and price/, exitCodes: [1] }],
      billed: 1,
    },
    {
      name: 'an invoice is billed by hand after "not applied"',
      cause: changedDuring(503, { paymentMethod: null }),
      steps: [
        NOT_APPLIED,
        {
          alert: 'rejected',
          choose: /you will bill it by hand, first close the invoice/,
          before: close,
          after: (app) => app.billByHand(),
        },
      ],
      billed: 1,
    },
    {
      name: 'an invoice has lost its card after a 503, and its job asks for one',
      cause: (app) => (app.deploy({ onDeclined() {} }), changedDuring(503, { paymentMethod: null })(app)),
      steps: [NOT_APPLIED, { alert: 'rejected', choose: /If it is owed, run the invoice's job/, before: runJob }],
      billed: 0,
    },
    {
      name: "an invoice's card was declined, and there is no onDeclined",
      cause: withCard('bad'),
      steps: [{ alert: 'rejected', choose: /ask the customer for a card/, before: giveCard }],
      billed: 1,
    },
    {
      name: "an invoice's charge was invalid",
      cause: withCard('unknown-card'),
      steps: [{ alert: 'rejected', choose: /the invoice's data or your dialect was wrong/, after: giveCard }],
      billed: 1,
    },
    {
      name: "an invoice's charge has expired, and is owed",
      cause: changedDuring(429, {}, DAY_MS),
      steps: [{ alert: 'expired', choose: /fix any cause, and run the invoice's job/, before: runJob }],
      billed: 1,
    },
    {
      name: "an invoice's charge has expired, and is not owed",
      cause: changedDuring(429, {}, DAY_MS),
      steps: [{ alert: 'expired', choose: /first close the invoice/, before: close }],
      billed: 0,
    },
    {
      name: 'a waiting invoice is not owed',
      cause: changedDuring(429, {}),
      steps: [{ alert: 'undelivered', choose: /close the invoice\. billonce then cancels/, before: close }],
      billed: 0,
    },
    {
      name: 'a waiting invoice is owed',
      cause: changedDuring(503, {}),
      steps: [{ alert: 'undelivered', choose: /To send the queue now/, before: recover }],
      billed: 1,
    },
    {
      name: "an invoice's charge has a wrong path",
      cause: (app) => (app.deploy({}, '/paymnets'), app.runJob()),
      steps: [
        {
          alert: 'undelivered',
          choose: /correct it, and run the invoice's job/,
          before: (app) => (app.deploy({}), app.runJob()),
        },
      ],
      billed: 1,
    },
    {
      name: 'a waiting invoice has lost its card',
      cause: changedDuring(429, { paymentMethod: null }),
      steps: [{ alert: 'undelivered', heed: /has no card/, choose: /Get a card from the customer/, before: giveCard }],
      billed: 1,
    },
    {
      name: 'a waiting invoice has dropped to 0',
      cause: changedDuring(429, { amount: 0 }),
      steps: [{ alert: 'undelivered', heed: /no longer above 0/, choose: /Close the invoice/, before: close }],
      billed: 0,
    },
    {
      name: "an invoice's link for 3-D Secure was not sent",
      cause: withCard('3ds'),
      steps: [
        {
          alert: 'action-required',
          choose: /add onActionRequired .* run the invoice's job/,
          before(app) {
            app.deploy({ onActionRequired: () => (app.api.payments[0]!.status = 'paid') })
            return app.runJob()
          },
        },
      ],
      billed: 1,
    },
    {
      name: "an invoice's onPaid has failed",
      cause: (app) => (app.deploy({ onPaid: () => Promise.reject(new Error('down')) }), app.runJob()),
      steps: [
        {
          alert: 'callback-due',
          heed: /The function onPaid/,
          choose: /To run it now/,
          before: (app) => app.deploy({}),
        },
      ],
      billed: 1,
    },
  ],
)
