/**
 * Random histories of one customer's sign-ups with `payments.signUp`. They span many orders, so they have a world of
 * their own. The journal is lost and restored without `restore()`.
 */
import { createBillingClient } from 'billonce'
import { prune } from 'billonce/admin'
import { stripePayments } from 'billonce/stripe'
import type { EmbeddedSignUpAnswer, SignUpAnswer } from 'billonce/stripe'
import { loseRequest, loseResponse, savedFailure } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import type { Stripe } from 'billonce/testing/stripe'
import { expect, test } from 'vitest'
import { checksCoverage, countHistories, isFull } from '../../../support/length.ts'
import { forEachSeed } from '../../../support/replay.ts'
import { seeded } from '../../../support/seeded.ts'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { DAY_MS, DEBIT, DECLINED, HOUR_MS, THREE_D_SECURE, VISA } from '../guarantees/actions.ts'
import { backUp, createJournal, restore } from './database.ts'
import type { Backup } from './database.ts'
import { hasTimedOut } from './payable.ts'
import { Process } from './process.ts'

virtualTime()

const HISTORIES = countHistories(isFull ? 200 : 100)
const SCOPE = 'saas/test'
const NAME = 'plan:ada'

type Answer = SignUpAnswer | EmbeddedSignUpAnswer

class Saas {
  readonly log: string[] = []
  readonly violations: string[] = []
  readonly stripe: Stripe
  readonly random: () => number
  /** The URLs and client secrets that the customer has got. */
  readonly pages: string[] = []
  /** The subscriptions for which `onPaid` has run since the journal was last replaced, or before its backup. */
  fulfilled = new Set<string | undefined>()
  journal = createJournal(400 * DAY_MS)
  backup: (Backup & { fulfilled: Saas['fulfilled'] }) | undefined
  running: Promise<unknown>[] = []
  faultRate: number
  readonly #hasTrial: boolean
  readonly #createdAt = new Date(Date.now() - 100 * DAY_MS)
  #booted = 0

  constructor(seed: number) {
    this.random = seeded(seed)
    const price = { amount: 2000, currency: 'eur', interval: 'month' } as const
    this.stripe = createStripe({
      prices: { price_pro: price, price_team: { ...price, amount: 9000 } },
      latencyMs: this.pick([0, 40, 400]),
      expireDuringPayment: this.pick(['reject', 'cancel-intent', 'let-finish']),
      afterFailedFirstDebit: this.pick(['active', 'canceled', 'past_due']),
      completesAfterExpiry: true,
    })
    this.#hasTrial = this.random() < 0.3
    this.faultRate = this.pick([0, 0, 0.03])
    const when = (): boolean => this.random() < this.faultRate
    for (const fault of [loseRequest({ when }), loseResponse({ when }), savedFailure(500, { when, afterEffect: true })])
      this.stripe.faults.add(fault)
  }

  get live(): string[] {
    return this.stripe.ledger.subscriptions.filter(({ status }) => status !== 'canceled').map(({ id }) => id)
  }

  /** The sessions that the customer can still turn into a subscription. */
  get payable(): string[] {
    const isPayable = (page: string): boolean => {
      if (this.stripe.session(page).status === 'open') return true
      const intent = this.stripe.sessionIntent(page)
      return intent?.status === 'requires_action' && !hasTimedOut(this.stripe, intent.id)
    }
    return [...new Set(this.pages.filter(isPayable).map((page) => this.stripe.session(page).id))]
  }

  pick<const T>(choices: readonly T[]): T {
    return choices[Math.floor(this.random() * choices.length)] as T
  }

  boot(): Process {
    const connections = { journal: this.journal, fetch: this.stripe.fetch }
    return new Process(`process-${++this.#booted}`, connections, (own) =>
      stripePayments({
        ...own,
        scope: SCOPE,
        secretKey: 'sk_test_1',
        webhookSecret: 'whsec_test',
        returnUrl: 'https://saas.example/thanks',
        checkout: true,
        onPaid: (_id, { checkout }) => this.fulfilled.add(checkout.subscription),
        onError: (error) => this.log.push(`  onError ${String(error)}`),
      }),
    )
  }

  async click(process = this.boot()): Promise<Answer | undefined> {
    const stripe = {
      line_items: [{ price: this.pick(['price_pro', 'price_pro', 'price_team']), quantity: 1 }],
      ...(this.random() < 0.2 && { ui_mode: 'embedded_page' }),
      ...(this.#hasTrial && { subscription_data: { trial_period_days: 14 } }),
    }
    const known = new Set(this.stripe.ledger.subscriptions.map(({ id }) => id))
    const wasLive = this.live
    const signUp = process.payments.signUp(NAME, { stripe, customer: 'cus_1', createdAt: this.#createdAt })
    const answer = (await Promise.race([signUp, process.killed])) as Answer | undefined
    this.log.push(`  ${process.name}: ${JSON.stringify(answer) ?? 'killed'}`)
    if (answer?.status === 'requires-action') this.pages.push('url' in answer ? answer.url : answer.clientSecret)
    const id = answer?.status === 'subscribed' ? answer.subscription.id : ''
    if (known.has(id) && !wasLive.includes(id)) this.violations.push(`subscribed, but ${id} had ended`)
    this.check()
    return answer
  }

  check(): void {
    const all = [...this.live, ...this.payable]
    if (all.length > 1) this.violations.push(`live or payable at once: ${all.join(', ')}`)
    const trials = this.stripe.ledger.subscriptions.filter(({ trial_end }) => trial_end !== null)
    if (trials.length > 1) this.violations.push('a second trial')
  }

  /** Ends every 3-D Secure and debit. */
  finishPayments(result: 'succeeded' | 'failed'): void {
    for (const { id } of this.pages.flatMap((page) => this.stripe.sessionIntent(page) ?? [])) {
      this.stripe.answerCheck(id, result === 'succeeded' && !hasTimedOut(this.stripe, id) ? 'yes' : 'no')
      this.stripe.settle(id, result)
    }
  }

  async drain(): Promise<void> {
    await settled(Promise.all(this.running.splice(0)))
  }
}

const STEPS: Record<string, [weight: number, run: (saas: Saas) => unknown]> = {
  click: [8, (saas) => saas.running.push(saas.click())],
  'click on two devices': [3, (saas) => saas.running.push(saas.click(), saas.click())],
  'click, and the process is killed': [
    3,
    (saas) => {
      const process = saas.boot()
      process.killAfter(Math.floor(saas.random() * 24))
      saas.running.push(saas.click(process))
    },
  ],
  pay: [
    8,
    (saas) => {
      const page = saas.pick([saas.pages.at(-1), saas.pages.at(-1), saas.pick(saas.pages)])
      if (page)
        saas.log.push(`  ${saas.stripe.paySession(page, saas.pick([VISA, DECLINED, THREE_D_SECURE, DEBIT])).status}`)
    },
  ],
  'pending payments end': [3, (saas) => saas.finishPayments(saas.pick(['succeeded', 'failed']))],
  'cancellation at Stripe': [4, (saas) => saas.live.map((id) => saas.stripe.cancelSubscription(id))],
  'a renewal fails': [1, (saas) => saas.live.map((id) => saas.stripe.renew(id, DECLINED))],
  'a subscription without billonce': [
    1,
    async (saas) => {
      await saas.drain()
      if (saas.live.length + saas.payable.length === 0)
        saas.stripe.addSubscription({ customer: 'cus_1', price: 'price_pro' })
    },
  ],
  'the shop cancels an order': [
    1,
    (saas) => {
      const canceling = saas.boot().payments.cancel(`${NAME}:${saas.pick([1, 2, 3])}`, { customer: 'cus_1' })
      saas.running.push(canceling.catch(() => {}))
    },
  ],
  // Every other webhook is lost.
  'a webhook': [
    2,
    async (saas) => {
      const event = saas.pick(saas.stripe.events.slice(-6))
      if (event) saas.running.push(saas.boot().payments.handle(await saas.stripe.webhook(event)))
    },
  ],
  cron: [1, (saas) => saas.running.push(saas.boot().payments.resume({ dueOnly: true }))],
  'time passes': [3, (saas) => advanceTime(saas.pick([HOUR_MS, 2 * DAY_MS, 40 * DAY_MS]))],
  prune: [
    1,
    async ({ journal, stripe: { fetch } }) => {
      const client = createBillingClient({
        baseUrl: 'https://api.stripe.com',
        endpoint: 'stripe',
        scope: SCOPE,
        journal,
        fetch,
      })
      await settled(prune(client, { bodiesAfterMs: 0 }))
    },
  ],
  backup: [1, async (saas) => (saas.backup = { fulfilled: new Set(saas.fulfilled), ...(await backUp(saas.journal)) })],
  'the journal is lost or restored': [
    2,
    async (saas) => {
      await saas.drain()
      const backup = saas.pick([saas.backup, saas.backup, undefined])
      saas.journal = backup ? await restore(backup) : createJournal()
      saas.fulfilled = new Set(backup?.fulfilled)
    },
  ],
}
const WEIGHTED = Object.entries(STEPS).flatMap(([name, [weight, run]]) =>
  Array.from({ length: weight }, () => ({ name, run })),
)

async function simulate(seed: number): Promise<Saas> {
  const saas = new Saas(seed)
  for (let count = 0; count < 30 && saas.violations.length === 0; count += 1) {
    const { name, run } = saas.pick(WEIGHTED)
    saas.log.push(name)
    await run(saas)
    // Mostly let the calls finish. Otherwise the next step falls into them.
    await (saas.random() < 0.6 ? saas.drain() : advanceTime(saas.random() * 2000))
    saas.check()
  }

  saas.log.push('the faults end')
  saas.faultRate = 0
  await saas.drain()
  saas.finishPayments('succeeded')
  // An order gets ten sessions a day.
  await advanceTime(DAY_MS + HOUR_MS)
  const answer = await settled(saas.click())
  await settled(saas.boot().payments.resume())
  const [live] = saas.live
  const isPaid = saas.stripe.ledger.invoices.some(
    ({ parent, status }) => parent.subscription_details.subscription === live && status === 'paid',
  )
  if (isPaid && (answer?.status !== 'subscribed' || !saas.fulfilled.has(live)))
    saas.violations.push('a paid subscription is not fulfilled')

  saas.log.push('the subscription ends')
  for (const id of saas.live) saas.stripe.cancelSubscription(id)
  if ((await settled(saas.click()))?.status !== 'requires-action')
    saas.violations.push('the customer cannot sign up again')
  return saas
}

test(
  'a customer has at most one live subscription in random histories',
  { timeout: 120_000 + HISTORIES * 1000 },
  async () => {
    let resubscribed = 0
    await forEachSeed(HISTORIES, async (seed) => {
      const { violations, log, stripe } = await simulate(seed)
      expect(violations, `seed ${seed}\n${log.join('\n')}\n`).toEqual([])
      resubscribed += Number(stripe.ledger.subscriptions.length > 1)
    })
    if (checksCoverage) expect(resubscribed).toBeGreaterThan(HISTORIES / 5)
  },
)
