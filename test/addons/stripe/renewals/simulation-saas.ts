/** A SaaS that sells plans and packs: two processes, one database, and a fake Stripe with random settings. */
import { createCredits } from 'billonce/credits'
import { postgresJournal, type PostgresClient } from 'billonce/postgres'
import { stripePayments, type StripePayments } from 'billonce/stripe'
import { createStripe, type Stripe as FakeStripe, type StripeEvent } from 'billonce/testing/stripe'
import type pg from 'pg'
import Stripe from 'stripe'
import { seeded } from '../../../support/seeded.ts'
import { DAY_MS, HOUR_MS } from '../guarantees/actions.ts'
import { CREDITS, PRICES, type Payment, type Terms } from './simulation-oracle.ts'
import { Process, runToEnd } from './simulation-process.ts'

export const SCOPE = 'saas/test'
export const CUSTOMERS: readonly string[] = ['cus_ada', 'cus_bob', 'cus_cy', 'cus_di']
/** The delays with which each event is delivered, to pick from. */
const WEBHOOKS = {
  lost: [[]],
  'late, doubled or lost': [[], [0], [0, 0], [0, 3 * DAY_MS], [DAY_MS], [3 * DAY_MS]],
  doubled: [[0, 0]],
}
const SUBSCRIBED_EVENTS = /^(checkout\.session\.|customer\.subscription\.|invoice\.paid|refund\.|charge\.dispute\.)/

export type Webhooks = keyof typeof WEBHOOKS

export class Saas {
  readonly log: string[] = []
  readonly errors: string[] = []
  /** Drives the customers and Stripe. */
  readonly random: () => number
  readonly fake: FakeStripe
  readonly stripe: Stripe
  readonly terms: Terms
  readonly place: { readonly schema: string }
  /** A process for the test's own reads, which is never killed. */
  readonly observer: Process
  /** The order ID of each pack's intent. */
  readonly orders: Map<string, string> = new Map()
  /** The payments that were read from Stripe so far, by ID. They never change. */
  readonly payments: Map<string, Payment> = new Map()
  /** The IDs of the invoices that were paid before billonce first started. */
  readonly oldInvoices: Set<string> = new Set()
  /** By when billonce has to poll the packs whose debits have ended, in case their webhooks are lost. */
  pollDueAtMs = 0
  /** The `since` of the first import. */
  openedAtMs = 0
  hasFaults = false
  kills = 0
  /** Separate from `random`, because the number of draws depends on how real queries interleave. */
  readonly #randomFault: () => number
  readonly #pool: pg.Pool
  readonly #backends: { process: Process; payments: StripePayments }[] = []
  #deliveries: { event: StripeEvent; atMs: number }[] = []

  constructor(pool: pg.Pool, seed: number, webhooks: Webhooks) {
    this.#pool = pool
    this.random = seeded(seed)
    this.#randomFault = seeded(-seed)
    this.place = { schema: `saas_${seed}` }
    this.terms = { graceMs: this.pick([10, 10, 400]) * DAY_MS, trialCredits: this.pick([0, 5000]) }
    const settings = {
      afterFailedFirstDebit: this.pick(['active', 'canceled', 'past_due']),
      embeddedListLimit: this.pick([1, 10, 10]),
      namesCreditedItems: this.pick(['always', 'earlier', 'earlier', 'never']),
      prorationParent: this.pick(['invoice_item_details', 'subscription_item_details']),
      refundStatus: this.pick(['pending', 'succeeded']),
      resetsAnchorWithInterval: this.pick([false, true]),
    }
    this.log.push(JSON.stringify({ ...this.terms, ...settings }))
    this.fake = createStripe({
      ...settings,
      prices: PRICES,
      coupons: { HALF: { percentOff: 50 }, FREE: { percentOff: 100 } },
      eventListDelayMs: ({ id }) => (Number(id.slice(-3)) % 3) * 0.25 * HOUR_MS,
      onEvent: (event) => {
        if (this.#backends.length === 0 || !SUBSCRIBED_EVENTS.test(event.type)) return
        for (const delayMs of this.pick<number[]>(WEBHOOKS[webhooks]))
          this.#deliveries.push({ event, atMs: Date.now() + delayMs })
      },
    })
    this.stripe = new Stripe('sk_test_1', { httpClient: Stripe.createFetchHttpClient(this.fake.fetch) })
    this.observer = new Process(pool, this.fake.fetch)
  }

  pick<const T>(choices: readonly T[]): T {
    return choices[Math.floor(this.random() * choices.length)] as T
  }

  /** Starts billonce for the first time, and imports the subscribers. */
  async open(): Promise<void> {
    for (const { id } of this.fake.ledger.invoices) this.oldInvoices.add(id)
    await this.#pool.query(`CREATE SCHEMA ${this.place.schema};
      CREATE TABLE ${this.place.schema}.calls (nr serial, callback text, id text, data json)`)
    this.openedAtMs = Date.now() - 1000
    await runToEnd(this.call(0, (payments) => payments.restore({ since: this.openedAtMs })))
    await this.work()
  }

  /** Runs a call in one of the two processes. Resolves with `undefined` if that is killed. */
  async call<T>(index: number, work: (payments: StripePayments) => Promise<T>): Promise<T | undefined> {
    let backend = this.#backends[index]
    if (backend?.process.isDead) this.kills += 1
    if (!backend || backend.process.isDead) backend = this.#backends[index] = this.#boot()
    const { process, payments } = backend
    if (!this.hasFaults) process.stepsLeft = Infinity
    else if (process.stepsLeft === Infinity) process.stepsLeft = this.#randomFault() * 1000
    return await process.run(() => work(payments))
  }

  /** Delivers the webhooks that are due, while both processes run their cron job. Stripe retries none of them. */
  async work(): Promise<void> {
    const due = this.#deliveries.filter(({ atMs }) => atMs <= Date.now())
    this.#deliveries = this.#deliveries.filter((delivery) => !due.includes(delivery))
    const requests = await Promise.all(due.map(({ event }) => this.fake.webhook(event)))
    await runToEnd(
      Promise.all([
        ...requests.reverse().map((request, index) => this.call(index % 2, (payments) => payments.handle(request))),
        ...[0, 1].map((index) => this.call(index, (payments) => payments.resume({ dueOnly: true }))),
      ]),
    )
  }

  /** The committed calls of a callback, oldest first. */
  async listCalls(callback: string): Promise<{ id: string; data: unknown }[]> {
    const sql = `SELECT id, data FROM ${this.place.schema}.calls WHERE callback = $1 ORDER BY nr`
    return (await this.#pool.query<{ id: string; data: unknown }>(sql, [callback])).rows
  }

  close(): void {
    for (const { process } of [...this.#backends, { process: this.observer }]) process.kill()
  }

  #hasFault(): boolean {
    return this.hasFaults && this.#randomFault() < 0.04
  }

  #boot(): { process: Process; payments: StripePayments } {
    const process = new Process(this.#pool, async (input, init) =>
      this.#hasFault() ? new Response('Unavailable', { status: 503 }) : await this.fake.fetch(input, init),
    )
    const { pool, fetch } = process
    const record = async (db: PostgresClient | undefined, callback: string, id: string, data: unknown) => {
      const sql = `INSERT INTO ${this.place.schema}.calls (callback, id, data) VALUES ($1, $2, $3)`
      await db?.query(sql, [callback, id, JSON.stringify(data)])
      if (this.#hasFault()) throw new Error('The mail server is down.')
    }
    const payments = stripePayments({
      scope: SCOPE,
      secretKey: 'sk_test_1',
      webhookSecret: 'whsec_test',
      returnUrl: 'https://saas.example/thanks',
      journal: postgresJournal({ pool, ...this.place, allowFsyncOff: true }),
      checkout: true,
      fetch,
      reversals: 'all',
      grants: {
        credits: createCredits({ pool, ...this.place }),
        prices: CREDITS,
        getAccount: ({ customer }) => customer,
        ...this.terms,
      },
      onSubscription: ({ id, customer, status, isActive, items, cancelAt }, db) =>
        record(db, 'onSubscription', id, {
          customer,
          status,
          isActive,
          items: items.map(({ price, quantity }) => `${quantity} ${price}`),
          isEnding: Boolean(cancelAt),
        }),
      onInvoicePaid: ({ id, lines }, db) => record(db, 'onInvoicePaid', id, lines.length),
      onReversed: (_id, { id, status }, db) => record(db, 'onReversed', id, status),
      onError: (error) => void (process.isDead || this.hasFaults || this.errors.push(String(error))),
    })
    return { process, payments }
  }
}
