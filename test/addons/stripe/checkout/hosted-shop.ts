/** A shop that sells on Stripe's hosted page. Every step checks that the order cannot be paid twice. Needs virtual time. */
import type { JournalStore } from 'billonce/extend'
import type {
  Answer,
  CheckoutAnswer,
  CheckoutParams,
  EmbeddedCheckoutAnswer,
  NewPayment,
  StripePayments,
  StripePaymentsOptions,
} from 'billonce/stripe'
import type { Card, SessionInput, SessionOptions, SessionResult } from 'billonce/testing/stripe'
import type { Stripe, StripeEvent, StripeOptions } from 'billonce/testing/stripe'
import { expect } from 'vitest'
import { settled } from '../../../support/world.ts'
import { ID, postCharge, runCron, runJob, saveCard } from '../guarantees/actions.ts'
import { chairs, openShop } from '../shop.ts'
import type { Shop } from '../shop.ts'
import { createJournal } from '../simulation/database.ts'
import { listPayable } from '../simulation/payable.ts'
import { Process } from '../simulation/process.ts'
import { checkoutInAnyMode } from './any-mode.ts'

export const PACK = { line_items: [{ price: 'price_pack', quantity: 1 }], metadata: { owner: 'ada' } }
export const TWO_PACKS = { line_items: [{ price: 'price_pack', quantity: 2 }], metadata: { owner: 'bob' } }

export const PLAN = { mode: 'subscription', line_items: [{ price: 'price_plan', quantity: 1 }] } as const

/** Every combination of what Stripe may do when `expire` meets a payment in progress. */
export const EXPIRE_SWITCHES = (['reject', 'cancel-intent', 'let-finish'] as const).flatMap((expireDuringPayment) =>
  [true, false].map((linksIntentEarly) => ({ expireDuringPayment, linksIntentEarly }) satisfies SessionOptions),
)

export class HostedShop {
  readonly shop: Shop
  readonly stripe: Stripe
  /** The URLs and client secrets that `checkout` has returned. */
  readonly urls = new Set<string>()
  /** The payments passed to `onPaid`. */
  readonly paid: NewPayment[] = []
  /** Passed to every `checkout`, unless the call overrides them. */
  defaults: CheckoutParams = { stripe: PACK, customer: 'cus_1' }
  journal: JournalStore = createJournal()

  constructor(stripe: StripeOptions = {}, backend: Partial<StripePaymentsOptions> = {}) {
    const prices = {
      price_pack: { ...chairs, currencyOptions: { usd: 5800, mxn: 100_000 } },
      price_plan: { ...chairs, interval: 'month' },
    } as const
    const coupons = { SIXTY: { percentOff: 60 }, FREE: { percentOff: 100 } }
    const onPaid = (_id: string, payment: NewPayment): void => void this.paid.push(payment)
    this.shop = openShop({
      stripe: { prices, coupons, ...stripe },
      backend: { checkout: true, onPaid, ...backend },
      journal: this.journal,
    })
    this.shop.orders.set(ID, { ...chairs, customer: 'cus_1' })
    this.stripe = this.shop.stripe
  }

  get payments(): StripePayments {
    return this.shop.payments
  }

  /** Starts another process on the current journal. */
  boot(options: Partial<StripePaymentsOptions> = {}): StripePayments {
    return this.shop.newBackend({ journal: this.journal, ...options })
  }

  /** Goes on with a new process on another journal. */
  replaceJournal(journal: JournalStore): void {
    this.journal = journal
    this.shop.payments = this.boot()
  }

  async step<T>(work: Promise<T>): Promise<T> {
    const result = await settled(work)
    this.#check()
    return result
  }

  /** Calls `checkout` without advancing the time, so that calls can overlap. */
  async startCheckout(params: Partial<CheckoutParams> = {}, payments = this.payments): Promise<CheckoutAnswer> {
    const answer = await checkoutInAnyMode(payments, ID, { ...this.defaults, ...params })
    if (answer.status === 'requires-action') this.urls.add(getPage(answer))
    this.#check()
    return answer
  }

  async checkout(params?: Partial<CheckoutParams>, payments?: StripePayments): Promise<CheckoutAnswer> {
    return await this.step(this.startCheckout(params, payments))
  }

  /** Calls `checkout`, which has to return the URL or client secret of an open session. */
  async open(params?: Partial<CheckoutParams>, payments?: StripePayments): Promise<string> {
    const answer = await this.checkout(params, payments)
    if (answer.status !== 'requires-action')
      expect.fail(`No URL: ${JSON.stringify(answer)} ${String(this.shop.errors)}`)
    expect(this.stripe.session(getPage(answer)).status).toBe('open')
    return getPage(answer)
  }

  /** Runs `work` in a process that is killed at its n-th write, request or response. Returns whether it got that far. */
  async crash(point: number, work: (payments: StripePayments) => Promise<unknown>): Promise<boolean> {
    const connections = { journal: this.journal, fetch: this.stripe.fetch }
    const process = new Process('worker', connections, (own) => this.boot({ ...own, onError: () => {} }))
    process.killAfter(point)
    await this.step(Promise.race([work(process.payments), process.killed]))
    return process.isDead
  }

  pay(url: string, card?: string | Card, input?: SessionInput): SessionResult['status'] {
    const { status } = this.stripe.paySession(url, card, input)
    this.#check()
    return status
  }

  /** Ends the 3-D Secure, voucher, debit or running charge of a session, if it is still pending. */
  finish(url: string, result: 'succeeded' | 'failed'): void {
    const id = this.stripe.sessionIntent(url)?.id ?? ''
    this.stripe.answerCheck(id, result === 'succeeded' ? 'yes' : 'no')
    this.stripe.settle(id, result)
    this.#check()
  }

  /** Pays in the shop's own page. Returns the `status` of the response, or its error code. */
  async payByCard(card: string): Promise<string> {
    const status = await postCharge(this.shop, card)
    this.#check()
    return status
  }

  async payBySavedCard(card: string): Promise<Answer> {
    const answer = await runJob(this.shop, saveCard(this.shop, card))
    this.#check()
    return answer
  }

  async find(): Promise<string | undefined> {
    return (await this.step(this.payments.find(ID)))?.status
  }

  async cancel(): Promise<string> {
    return await this.step(this.payments.cancel(ID))
  }

  /** Calls `resume()` a few times over a day. */
  async runCron(): Promise<void> {
    await runCron(this.shop, this.journal)
    this.#check()
  }

  /** Returns the HTTP status of each webhook. */
  async deliver(events: readonly StripeEvent[] = this.stripe.events, payments = this.payments): Promise<number[]> {
    const statuses: number[] = []
    for (const event of events.slice()) {
      statuses.push((await this.step(payments.handle(await this.stripe.webhook(event)))).status)
    }
    return statuses
  }

  /** Checks that Stripe has charged this amount and nothing else, and that `onPaid` got it. */
  expectPaidOnce(amount: number): void {
    const charges = this.stripe.ledger.charges.map((charge) => ({ id: charge.intent, amount: charge.amount }))
    expect(charges).toMatchObject([{ amount }])
    expect(this.paid).toMatchObject(charges)
  }

  #check(): void {
    const isTraffic = (id: string): boolean => id.startsWith('pi_') && 'traffic' in this.stripe.intent(id).metadata
    const payable = listPayable(this.stripe, this.urls).filter((id) => !isTraffic(id))
    expect(payable.length, `payable or paid: ${payable.join(', ')}`).toBeLessThanOrEqual(1)
    const alive = this.stripe.ledger.subscriptions.filter(({ status }) => status !== 'canceled')
    expect(alive.length, 'subscriptions').toBeLessThanOrEqual(1)
    expect(this.paid.length, 'calls of onPaid').toBeLessThanOrEqual(1)
  }
}

function getPage(answer: (CheckoutAnswer | EmbeddedCheckoutAnswer) & { status: 'requires-action' }): string {
  return 'clientSecret' in answer ? answer.clientSecret : answer.url
}
