/**
 * How many requests to Stripe each ordinary history takes, in a quiet account and beside 50,000 Checkout Sessions of
 * other customers a day. It counts at the fake Stripe with a clock that jumps, so the machine does not matter.
 */
import assert from 'node:assert/strict'
import { memoryJournal } from 'billonce'
import { stripePayments } from 'billonce/stripe'
import type { StripePayments } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import type { Stripe } from 'billonce/testing/stripe'
import { progress, report } from './report.ts'
import { sized } from './size.ts'

const SESSIONS_A_DAY = sized(50_000, 2400)
const RESTORED_SESSIONS = sized(50_000, 100)
const MINUTE_MS = 60_000
const HOUR_MS = 60 * MINUTE_MS
const DAY_MS = 24 * HOUR_MS
const CRON_INTERVAL_MS = 5 * MINUTE_MS
/** Sessions expire after a day, so every later check reads single objects. Other traffic stops then, to save memory. */
const BUSY_HOURS = 26
const CRON_DAYS = sized(35, 2)

let skippedMs = 0
const [realNow, realMonotonic] = [Date.now, performance.now.bind(performance)]
Date.now = () => realNow() + skippedMs
performance.now = () => realMonotonic() + skippedMs

/** One order, with a backend and a journal of its own. */
class Shop {
  requests = 0
  readonly payments: StripePayments
  readonly #stripe: Stripe
  #id: string
  readonly #createdAt = Date.now()
  #url = ''

  constructor(stripe: Stripe, id: string) {
    this.#stripe = stripe
    this.#id = id
    this.payments = stripePayments({
      scope: `${id}/test`,
      secretKey: 'sk_test_1',
      returnUrl: 'https://shop.example/thanks',
      checkout: true,
      // A journal that is older than the order gives no sign that it was lost.
      journal: { ...memoryJournal(), knowsSinceMs: async () => await Promise.resolve(this.#createdAt - 90 * DAY_MS) },
      fetch: async (input, init) => {
        this.requests += 1
        return await stripe.fetch(input, init)
      },
      onRefundFailed: id === 'idle' ? () => {} : undefined,
      onError: (error) => assert.ifError(error),
    })
  }

  async charge(card: string, expected: string): Promise<void> {
    const customer = `cus_${this.#id}`
    const paymentMethod = this.#stripe.saveCard(card, customer)
    const order = { amount: 5000, currency: 'eur', customer, paymentMethod, createdAt: this.#createdAt }
    assert.equal((await this.payments.charge(this.#id, order)).status, expected)
  }

  async checkout({ quantity = 1, isGuest = true } = {}): Promise<void> {
    const answer = await this.payments.checkout(this.#id, {
      stripe: { line_items: [{ price: 'price_pack', quantity }] },
      customer: isGuest ? undefined : `cus_${this.#id}`,
      createdAt: this.#createdAt,
    })
    assert.ok(answer.status === 'requires-action', answer.status)
    this.#url = answer.url
  }

  async signUp(): Promise<void> {
    const answer = await this.payments.signUp(this.#id, {
      stripe: { line_items: [{ price: 'price_plan', quantity: 1 }] },
      customer: `cus_${this.#id}`,
      createdAt: this.#createdAt,
    })
    assert.ok(answer.status === 'requires-action', answer.status)
    this.#id = answer.orderId
    this.#url = answer.url
  }

  async payAndReturn(): Promise<void> {
    this.#stripe.paySession(this.#url)
    assert.equal((await this.payments.find(this.#id))?.status, 'paid')
  }

  async abandonAuthentication(): Promise<void> {
    await this.checkout()
    this.#stripe.paySession(this.#url, 'pm_card_threeDSecure2Required')
  }

  async cancel(): Promise<void> {
    assert.equal(await this.payments.cancel(this.#id), 'canceled')
  }

  async refund(): Promise<void> {
    assert.equal((await this.payments.refund(this.#id, { id: 'return-1' })).status, 'refunded')
  }
}

type Step = (shop: Shop) => Promise<void>

interface History {
  readonly name: string
  /** Runs at the start, and is not counted. */
  readonly before?: Step
  readonly afterHours: number
  readonly call: Step
}

const DECLINED = 'pm_card_chargeDeclined'
const open: Step = (shop) => shop.checkout()
const openAsCustomer: Step = (shop) => shop.checkout({ isGuest: false })
const subscribe: Step = (shop) => shop.signUp()
const pay: Step = (shop) => shop.charge('pm_card_visa', 'paid')
const decline: Step = (shop) => shop.charge(DECLINED, 'declined')

const CALLS: readonly History[] = [
  { name: 'charge a card', afterHours: 1, call: pay },
  { name: 'a declined card', afterHours: 1, call: decline },
  { name: 'another card, a day after a decline', before: decline, afterHours: 25, call: pay },
  { name: 'checkout', afterHours: 1, call: open },
  { name: 'checkout again, in a second tab', before: open, afterHours: 1, call: open },
  { name: 'checkout with a changed cart', before: open, afterHours: 1, call: (shop) => shop.checkout({ quantity: 2 }) },
  { name: 'checkout of a day-old cart, as a guest', afterHours: 25, call: open },
  { name: 'checkout after the session expired, as a guest', before: open, afterHours: 25, call: open },
  { name: 'the same as a customer', before: openAsCustomer, afterHours: 25, call: openAsCustomer },
  { name: 'find, on the success page', before: open, afterHours: 1, call: (shop) => shop.payAndReturn() },
  { name: 'signUp', afterHours: 1, call: subscribe },
  { name: 'find, after subscribing', before: subscribe, afterHours: 1, call: (shop) => shop.payAndReturn() },
  { name: 'cancel an open session', before: open, afterHours: 1, call: (shop) => shop.cancel() },
  { name: 'cancel after the session expired', before: open, afterHours: 25, call: (shop) => shop.cancel() },
  { name: 'cancel an order without a try', afterHours: 25, call: (shop) => shop.cancel() },
  { name: 'refund', before: pay, afterHours: 25, call: (shop) => shop.refund() },
]

const ABANDONED: Readonly<Record<string, Step>> = {
  'a declined order': decline,
  "a guest's abandoned session": open,
  "a customer's abandoned session": openAsCustomer,
  'an abandoned sign-up for a subscription': subscribe,
  'a session that is stuck in 3-D Secure': (shop) => shop.abandonAuthentication(),
}

async function measure(sessionsADay: number): Promise<{ calls: number[]; abandoned: number[]; idle: number }> {
  const price = { amount: 5000, currency: 'eur' }
  const stripe = createStripe({
    prices: { price_pack: price, price_plan: { ...price, interval: 'month' } },
    expireDuringPayment: 'let-finish',
  })
  const addTraffic = (hours: number): void => {
    const sessions = (sessionsADay / 24) * hours
    stripe.addTraffic({ paid: Math.round(sessions * 0.6), open: Math.round(sessions * 0.4) })
  }
  addTraffic(1)
  const calls = CALLS.map((history, index) => ({ ...history, shop: new Shop(stripe, `call${index}`) }))
  for (const { before, shop } of calls) await before?.(shop)
  const abandoned: Shop[] = []
  for (const begin of Object.values(ABANDONED)) {
    const shop = new Shop(stripe, `abandoned${abandoned.length}`)
    await begin(shop)
    abandoned.push(shop)
  }
  const idle = new Shop(stripe, 'idle')
  for (const shop of [...abandoned, ...calls.map((call) => call.shop)]) shop.requests = 0

  for (let hour = 1; hour <= CRON_DAYS * 24; hour += 1) {
    progress(`${sessionsADay} sessions a day: hour ${hour}`)
    for (let run = 0; run < HOUR_MS / CRON_INTERVAL_MS; run += 1) {
      skippedMs += CRON_INTERVAL_MS
      if (hour <= BUSY_HOURS) addTraffic(CRON_INTERVAL_MS / HOUR_MS)
      for (const { payments } of [...abandoned, idle]) await payments.resume({ dueOnly: true })
    }
    for (const { afterHours, call, shop } of calls) if (afterHours === hour) await call(shop)
  }
  const count = ({ requests }: Shop): number => requests
  return {
    calls: calls.map(({ shop }) => count(shop)),
    abandoned: abandoned.map(count),
    idle: Math.round(count(idle) / CRON_DAYS),
  }
}

/** Restores a day on which the shop itself has created every session, into an empty journal. */
async function measureRestore(): Promise<number> {
  const stripe = createStripe({ prices: { price_pack: { amount: 5000, currency: 'eur' } } })
  const paid = new Set<string>()
  let requests = 0
  const boot = (): StripePayments =>
    stripePayments({
      scope: 'restore/test',
      secretKey: 'sk_test_1',
      returnUrl: 'https://shop.example/thanks',
      checkout: true,
      journal: memoryJournal(),
      fetch: async (input, init) => {
        requests += 1
        return await stripe.fetch(input, init)
      },
      onPaid: (id) => void paid.add(id),
      onError: (error) => assert.ifError(error),
    })
  const [since, lost] = [Date.now(), boot()]
  for (let index = 0; index < RESTORED_SESSIONS; index += 1) {
    if (index % 1000 === 0) progress(`restore: session ${index}`)
    skippedMs += DAY_MS / SESSIONS_A_DAY
    const params = { stripe: { line_items: [{ price: 'price_pack', quantity: 1 }] }, createdAt: Date.now() }
    const answer = await lost.checkout(`order-${index}`, params)
    assert.ok(answer.status === 'requires-action', answer.status)
    if (index % 5 < 3) stripe.paySession(answer.url)
  }
  requests = 0
  progress('restore')
  await boot().restore({ since })
  assert.equal(paid.size, RESTORED_SESSIONS * 0.6)
  return requests
}

const restored = await measureRestore()
const quiet = await measure(0)
const busy = await measure(SESSIONS_A_DAY)
progress()

const head = ['', 'quiet account', `${SESSIONS_A_DAY.toLocaleString('en-US')} sessions a day`]
const toRow = (name: string, ...counts: (number | undefined)[]): string[] => [name, ...counts.map(String)]
report({
  name: 'requests',
  tables: [
    {
      title: 'Requests to Stripe in one call',
      head,
      rows: CALLS.map(({ name }, index) => toRow(name, quiet.calls[index], busy.calls[index])),
    },
    {
      title: `Requests of a five-minute cron job of resume({ dueOnly: true }), in ${CRON_DAYS} days`,
      head,
      rows: [
        ...Object.keys(ABANDONED).map((name, index) => toRow(name, quiet.abandoned[index], busy.abandoned[index])),
        toRow('nothing open, with onRefundFailed, per day', quiet.idle, busy.idle),
      ],
    },
    {
      title: 'Requests of restore({ since }) into an empty journal',
      head: ['', 'requests'],
      rows: [toRow(`${RESTORED_SESSIONS.toLocaleString('en-US')} sessions of the shop, 60% of them paid`, restored)],
    },
  ],
})
