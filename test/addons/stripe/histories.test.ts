/**
 * Random histories of payments, 3-D Secure results, lost responses, killed processes and passing days. After each step the order
 * is charged at most once and no page has got a wrong status. At the end, a valid card pays.
 */
import type { BillingClient, Outcome } from 'billonce'
import { reconcile } from 'billonce/admin'
import type { StripePayments } from 'billonce/stripe'
import { chaos, loseRequest, loseResponse, savedFailure, status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { countHistories } from '../../support/length.ts'
import { forEachSeed } from '../../support/replay.ts'
import { seeded } from '../../support/seeded.ts'
import { advanceTime, settled, virtualTime } from '../../support/world.ts'
import { chairs, endAsFirstVersion, entryOf, openShop, order } from './shop.ts'
import type { Shop } from './shop.ts'

virtualTime()

const CARDS = [
  'pm_card_visa',
  'pm_card_chargeDeclined',
  'pm_card_threeDSecure2Required',
  'pm_sepaDebit_successDelayed_de',
  'saved',
  'saved-checked',
]
const HISTORIES = countHistories(750)

const NOT_APPLIED = { kind: 'not-applied', status: 0, behindKey: true } as const

class History {
  readonly steps: string[] = []
  readonly shop: Shop
  readonly random: () => number
  readonly pages: BillingClient[]
  readonly saved: Readonly<Record<string, string>>
  /** A second backend on the same journal. */
  readonly other: StripePayments
  isShaky = true
  isCanceled = false
  /** A pre-existing intent, which an old page can still pay. */
  made: { intent?: string } = {}

  constructor(seed: number) {
    this.random = seeded(seed)
    const isHalf = this.random() < 0.5
    const [changesCardInAction, cancelsDebits] = [this.random() < 0.5, this.random() < 0.5]
    this.shop = openShop({ stripe: { latencyMs: isHalf ? 200 : 0, changesCardInAction, cancelsDebits } })
    const { stripe, orders } = this.shop
    this.other = this.shop.newBackend()
    orders.set('order-991', { ...chairs, customer: 'cus_1' })
    this.saved = {
      saved: stripe.saveCard('pm_card_visa', 'cus_1'),
      'saved-checked': stripe.saveCard('pm_card_threeDSecure2Required', 'cus_1'),
    }
    const faults = [
      loseResponse(),
      loseRequest(),
      status(502, { afterEffect: true }),
      savedFailure(500),
      savedFailure(500, { afterEffect: true }),
    ]
    stripe.faults.add(chaos({ probability: this.random() * 0.5, seed, faults }))
    const fetch = (async (url: string, init: RequestInit) => {
      if (this.isShaky && this.random() < 0.2) throw new TypeError('fetch failed')
      const backend = this.one([this.shop.payments, this.other])
      const response = backend.handle(new Request(url, init))
      // The connection drops while the backend handles the request, or afterwards.
      if (this.isShaky && this.random() < 0.1) throw new TypeError('fetch failed')
      await response
      if (this.isShaky && this.random() < 0.1) throw new TypeError('fetch failed')
      return await response
    }) as typeof globalThis.fetch
    this.pages = ['guest', 'guest', 'user-7'].map((scope) => this.shop.newPage({ scope, fetch }))
  }

  one<T>(of: readonly T[]): T {
    return of[Math.floor(this.random() * of.length)] as T
  }

  get charges(): number {
    return this.shop.stripe.ledger.charges.length
  }

  async press(card = this.one(CARDS), page = this.one(this.pages)): Promise<Outcome> {
    const paymentMethod = this.saved[card] ?? this.shop.stripe.token(card)
    const outcome = await page.charge({ ...chairs, paymentMethod }, order)
    this.steps.push(`${card}: ${outcome.status} ${'rejection' in outcome ? outcome.rejection.code : ''}`)
    return outcome
  }

  async makeIntent(): Promise<void> {
    const id = await this.byHand('', 'amount=5000&currency=eur&customer=cus_1')
    if (id === undefined) return
    this.made = { intent: id }
    this.shop.orders.set('order-991', { ...chairs, customer: 'cus_1', ...this.made })
    this.steps.push('made')
  }

  /** Calls Stripe directly, like the shop's own code or an old page. Returns the intent ID unless the response is lost. */
  async byHand(path: string, body: string): Promise<string | undefined> {
    const headers = { authorization: 'Bearer sk_test_1', 'content-type': 'application/x-www-form-urlencoded' }
    const url = `https://api.stripe.com/v1/payment_intents${path}`
    const reply = this.shop.stripe
      .fetch(url, { method: 'POST', headers, body })
      .then(async (response) => await response.json())
    const { id } = (await settled(reply.catch(() => ({})))) as { id?: string }
    return id
  }

  async step(): Promise<void> {
    const { stripe, payments, newBackend } = this.shop
    const before = this.charges
    const kind = this.one([
      'press',
      'press',
      'press',
      'two',
      'answer',
      'answer',
      'wait',
      'day',
      'forget',
      'restart',
      'webhook',
      'look',
      'person',
      'settle',
      'order',
      'job',
      'killed-job',
      'cancel',
      'old-page',
      'support',
      'support',
    ])
    this.steps.push(kind)
    switch (kind) {
      case 'press': {
        const outcome = await settled(this.press())
        if (outcome.status === 'succeeded') expect(this.charges).toBe(1)
        if (outcome.status === 'rejected') {
          expect(this.charges).toBe(0)
          // No request that is still in flight at Stripe may charge after a rejection.
          await advanceTime(20_000)
          expect(this.charges).toBe(0)
        }
        break
      }
      case 'two': {
        const outcomes = await settled(Promise.all([this.press(), this.press()]))
        if (outcomes.some((outcome) => outcome.status === 'succeeded')) expect(this.charges).toBe(1)
        break
      }
      case 'answer': {
        const open = stripe.events.filter(({ type }) => type === 'payment_intent.requires_action')
        const intent =
          open.length > 0
            ? (this.one(open).data.object as { next_action: { redirect_to_url: { url: string } } })
            : undefined
        if (intent) stripe.answerCheck(intent.next_action.redirect_to_url.url, this.one(['yes', 'yes', 'no']))
        break
      }
      case 'wait':
        await advanceTime(this.random() * 120_000)
        break
      case 'day':
        await advanceTime(this.random() * 2 * 86_400_000)
        break
      case 'forget':
        // Stripe keeps a key for at least a day, and its search finds an intent after a minute.
        await advanceTime(120_000)
        stripe.forgetKeys()
        break
      case 'restart':
        await settled(payments.close())
        this.shop.payments = newBackend()
        if (this.random() < 0.5) this.shop.payments.start()
        break
      case 'webhook':
        if (stripe.events.length > 0) await settled(payments.handle(await stripe.webhook(this.one(stripe.events))))
        break
      case 'look':
        await settled(reconcile(this.one(this.pages)))
        break
      case 'person': {
        const open = [...this.intentsIn('requires_payment_method'), ...this.intentsIn('requires_action')]
        if (open.length > 0 && this.random() < 0.5) stripe.cancel(this.one(open))
        break
      }
      case 'settle':
        for (const id of this.intentsIn('processing')) stripe.settle(id, this.one(['succeeded', 'failed']))
        break
      case 'order': {
        const customer = this.one(['cus_1', 'cus_1', undefined])
        this.shop.orders.set('order-991', { ...chairs, ...this.made, customer, amount: this.one([5000, 5000, 6000]) })
        break
      }
      case 'job': {
        // An off-session charge of a saved card.
        const paymentMethod = this.saved['saved'] ?? ''
        const answer = await settled(
          payments.charge('order-991', { ...chairs, ...this.made, customer: 'cus_1', paymentMethod }),
        )
        this.steps.push(answer.status)
        if (answer.status === 'paid') expect(this.charges).toBe(1)
        if (answer.status === 'declined' || answer.status === 'refused') expect(this.charges).toBe(0)
        break
      }
      case 'killed-job': {
        // The process dies after a few requests, and the job is not rerun.
        let left = Math.floor(this.random() * 4)
        const fetch = (async (url: string, init: RequestInit) =>
          left-- > 0 ? await stripe.fetch(url, init) : await new Promise<never>(() => {})) as typeof globalThis.fetch
        const card = { customer: 'cus_1', paymentMethod: this.saved['saved'] ?? '' }
        void newBackend({ fetch }).charge('order-991', { ...chairs, ...this.made, ...card })
        await advanceTime(2000)
        break
      }
      case 'old-page':
        if (this.made.intent === undefined) break
        await this.byHand(`/${this.made.intent}/confirm`, 'payment_method=pm_card_visa&return_url=https://shop.example')
        break
      case 'support': {
        // Support ends the order with the first version's CLI, based on what the Dashboard shows.
        const entry = await entryOf(this.shop)
        if (entry?.state !== 'accepted') break
        // Only the previous release may run beside this one, so that version never edits an order during its `onPaid`.
        if (entry.receipt.status === 'succeeded' && entry.claim && entry.claim.untilMs > Date.now()) break
        const { id } = entry.receipt
        const isPaid = stripe.intent(id).status === 'succeeded'
        const reply = { id, status: 'succeeded', ...chairs }
        const said = isPaid
          ? ({ source: 'look-up', found: 'applied', receipt: { id, reply } } as const)
          : ({ source: 'decision', by: 'Ada', why: 'seen', found: 'not-applied', rejection: NOT_APPLIED } as const)
        this.steps.push(said.found)
        await endAsFirstVersion(this.shop, { ...said, atMs: Date.now() })
        break
      }
      case 'cancel': {
        if (this.random() < 0.8 || (await settled(payments.find('order-991'))) === undefined) break
        // Before the first attempt, the backend knows a pre-existing intent only if `cancel` gets it, as the limits say.
        const options = (await entryOf(this.shop)) ? {} : this.made
        this.steps.push(await settled(payments.cancel('order-991', options).catch(() => 'unclear')))
        this.isCanceled ||= this.steps.at(-1) === 'canceled'
        if (this.steps.at(-1) === 'paid') expect(this.charges).toBe(1)
        break
      }
    }
    expect(this.charges).toBeLessThanOrEqual(1)
    if (this.isCanceled) expect(this.charges).toBe(0)
    expect(this.charges).toBeGreaterThanOrEqual(before)
  }

  /** IDs of the intents that currently have this status. */
  intentsIn(wanted: string): string[] {
    const { stripe } = this.shop
    const ids = new Set(stripe.events.map(({ data }) => String(data.object['id'])))
    return [...ids].filter((id) => stripe.intent(id).status === wanted)
  }

  async end(): Promise<void> {
    const { stripe, orders } = this.shop
    orders.set('order-991', { ...chairs, ...this.made, customer: 'cus_1' })
    this.steps.push('end')
    this.isShaky = false
    stripe.faults.clear()
    // A page may still be retrying.
    await advanceTime(60_000)
    for (const id of this.intentsIn('processing')) stripe.settle(id, this.one(['succeeded', 'failed']))
    const outcomes: Outcome[] = []
    for (const page of this.pages) {
      // A saved card may still have an open 3-D Secure challenge; a new card starts a new attempt.
      outcomes.push(await settled(this.press('pm_card_visa', page)))
    }
    const codes = outcomes.map((outcome) => ('rejection' in outcome ? outcome.rejection.code : outcome.status))
    if (this.isCanceled) expect(new Set(codes)).toEqual(new Set(['canceled']))
    else if (!codes.includes('too-many-tries')) expect(codes).toEqual(['succeeded', 'succeeded', 'succeeded'])
    expect(this.charges).toBe(codes[0] === 'succeeded' ? 1 : 0)
    await advanceTime(600_000)
    expect(this.charges).toBe(codes[0] === 'succeeded' ? 1 : 0)
    expect(this.shop.told).toEqual(codes[0] === 'succeeded' ? ['order-991'] : [])
  }
}

test('never charges an order twice in random scenarios', { timeout: 120_000 + HISTORIES * 500 }, async () => {
  await forEachSeed(HISTORIES, async (seed) => {
    const history = new History(seed)
    try {
      if (seed % 4 === 0) await history.makeIntent()
      for (let step = 0; step < 14; step += 1) await history.step()
      await history.end()
    } catch (error) {
      throw new Error(`Failed after: ${history.steps.join(', ')}`, { cause: error })
    }
    await settled(
      Promise.all([
        history.other.close(),
        history.shop.payments.close(),
        ...history.pages.map(async (page) => await page.close()),
      ]),
    )
  })
})
