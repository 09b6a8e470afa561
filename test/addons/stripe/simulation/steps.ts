/** The things that can happen to an order. A step starts calls; the history decides whether to wait for them. */
import { createBillingClient } from 'billonce'
import { prune } from 'billonce/admin'
import type { PaymentsResumeOptions } from 'billonce/stripe'
import type { Card, SessionInput, StripeEvent } from 'billonce/testing/stripe'
import { advanceTime, flushPending, settled } from '../../../support/world.ts'
import { backUp, createJournal, restore } from './database.ts'
import { createOutages, createRandomFaults, createRefundOutage, createRejection } from './faults.ts'
import { KEY_WINDOW_MS } from './invariants.ts'
import type { Process } from './process.ts'
import type { Call } from './trace.ts'
import { postToStripe, readMetadata } from './traffic.ts'
import { DAY_MS, isOfOrder, ORDER_ID, SCOPE } from './world.ts'
import type { Answer, World } from './world.ts'
import { checkoutInAnyMode } from '../checkout/any-mode.ts'

const BASE_URL = 'https://shop.example/billing'
const THREE_D_SECURE = 'pm_card_threeDSecure2Required'
const CARDS = ['pm_card_visa', 'pm_card_chargeDeclined', 'pm_card_chargeDeclined', THREE_D_SECURE]
const DEBIT = 'pm_sepaDebit_successDelayed_de'
/** Without `createdAt`, an order is only searched for while the journal is younger than 30 days. */
const MAX_AGE_WITHOUT_CREATED_AT_MS = 25 * DAY_MS
/** More pages than an ordinary call may read. They come between the calls, as most of a day's traffic does. */
const TRAFFIC_PAGES = 13
const TRAFFIC_DELAY_MS = 0.05 * DAY_MS
/** More than one run of a cron job that is cut off can check. */
const BACKLOG_DECLINES = 14

export const STEPS = {
  page: (world) => tryInPage(world, world.pick([...CARDS, pickSlowMethod(world)])),
  /** A payment whose result comes later. */
  slowPage: (world) => tryInPage(world, world.pick([THREE_D_SECURE, pickSlowMethod(world)])),
  job: (world) => tryInJob(world, world.pick([...CARDS, 'pm_card_visa', 'removed', DEBIT])),
  /** Stripe rejects the create, and so stores nothing under its key. */
  removedJob: (world) => tryInJob(world, 'removed'),
  /** Until a `repair`, Stripe rejects the create of every job. */
  rejectJobs(world) {
    world.trace.note('Stripe begins to reject jobs')
    world.stripe.faults.add(createRejection(world))
  },
  paidJob: (world) => tryInJob(world, 'pm_card_visa'),
  checkout: (world) => void checkOut(world, pickProcess(world)),
  hosted(world) {
    const promotionCode = world.pick([
      undefined,
      undefined,
      'SIXTY',
      world.setup.checkout?.mayBeFree ? 'FREE' : 'SIXTY',
    ])
    payOnHostedPage(world, world.pick([...CARDS, pickSlowMethod(world)]), { promotionCode })
  },
  /** The customer leaves a new page during 3-D Secure, and returns more than an hour after it has expired. */
  async abandon(world) {
    checkOut(world, pickProcess(world))
    await settled(Promise.all(world.running))
    payOnHostedPage(world, THREE_D_SECURE)
    await advanceTime(1.05 * DAY_MS)
  },
  /** A payment on the hosted page whose result comes later. */
  slowHosted(world) {
    const card = world.pick([THREE_D_SECURE, THREE_D_SECURE, pickSlowMethod(world), 'pm_card_visa'])
    payOnHostedPage(world, card, { isSlow: card === 'pm_card_visa' })
  },
  traffic(world) {
    noteTraffic(world, 'other customers open a page of sessions')
    world.stripe.addTraffic({ open: 1, account: world.setup.account })
  },
  signIn(world) {
    world.order = { ...world.order, customer: 'cus_1' }
    world.trace.note('the customer signs in')
  },
  async lateSession(world) {
    await settled(world.completeFailedCreates())
  },
  replay: (world) => void replay(world, pickProcess(world)),
  repeat: (world) => world.repeatTry?.(),
  poll(world) {
    const process = pickProcess(world)
    world.call(
      process,
      'poll',
      undefined,
      async () => await ask(process, new Request(`${BASE_URL}/charges/${ORDER_ID}`)),
    )
  },
  find: (world) => find(world, pickProcess(world)),
  cancel: (world) => cancel(world, pickProcess(world)),
  refund: (world) => refund(world, pickProcess(world)),
  resume: (world) => void resume(world, pickProcess(world)),
  cron: (world) => void resume(world, pickProcess(world), { dueOnly: true }),
  /** Support runs a script that has no callbacks. */
  script: (world) => void world.pick([find, find, resume, refund])(world, world.boot('script')),
  async webhook(world) {
    const events = world.stripe.events.filter(({ data }) => isOfOrder(data.object))
    if (events.length > 0) await deliver(world, pickProcess(world), world.pick([...events, ...events.slice(-1)]))
  },
  async start(world) {
    const process = world.boot('worker')
    world.trace.note(`${process.name}: start`)
    process.payments.start()
    await advanceTime(world.random() * 300_000)
    world.trace.note(`${process.name} is killed`)
    process.kill()
    void process.payments.close()
  },
  customer: (world) => world.finishActions(),
  bank: settleDebits,
  async stripe(world) {
    await settled(world.completeFailedRefund())
  },
  dashboard(world) {
    const open = [...world.findIntents('requires_payment_method'), ...world.findIntents('requires_confirmation')]
    if (open.length > 0) world.stripe.cancel(world.pick(open))
    const charge = world.trace.charges.find(({ intent }) => intent.startsWith('pi_'))
    const left = world.stripe.ledger.refunds.reduce((rest, { amount }) => rest - amount, charge?.amount ?? 0)
    if (!charge || left < 500) return
    const { id } = world.stripe.refund(charge.intent, 500)
    // Limit: nothing leads from the shop's own PaymentIntent to its order.
    if (charge.isSearchable || world.setup.checkout?.subscription) world.reversals.add(id)
  },
  /** A renewal that fails, or is paid and perhaps reversed. Its webhooks arrive. */
  async renew(world) {
    const { stripe } = world
    const subscription = stripe.ledger.subscriptions.find(({ status }) => status !== 'canceled')
    if (!subscription || stripe.ledger.invoices.some(({ status }) => status === 'open')) return
    const eventsBefore = stripe.events.length
    const card = world.pick(['pm_card_visa', 'pm_card_visa', 'pm_card_chargeDeclined'])
    world.trace.note(`${subscription.id} is renewed with ${card}`)
    const payment = world.renew(subscription.id, card)
    if (payment && card === 'pm_card_visa') world.pick([() => stripe.refund(payment), () => stripe.dispute(payment)])()
    for (const event of stripe.events.slice(eventsBefore)) {
      await deliver(world, world.pickServer(), event, 'of a renewal')
      await settled(Promise.all(world.running))
    }
  },
  unsubscribe: cancelSubscriptions,
  async year(world) {
    if (world.setup.hasCreatedAt) await advanceTime(365 * DAY_MS)
  },
  price(world) {
    world.order = { ...world.order, amount: world.order.amount === 5000 ? 6000 : 5000 }
    world.trace.note(`the price is ${world.order.amount}`)
  },
  minutes: async (world) => await advanceTime(world.random() * 180_000),
  async days(world) {
    const ms = world.pick([0.1, 0.97, 1.05, 1.05, 2, 8]) * DAY_MS
    if (!world.setup.hasCreatedAt && Date.now() + ms - world.startMs >= MAX_AGE_WITHOUT_CREATED_AT_MS) return
    await advanceTime(TRAFFIC_DELAY_MS)
    if (world.setup.isBusy) {
      noteTraffic(world, `other customers pay ${TRAFFIC_PAGES} pages of sessions`)
      world.stripe.addTraffic({ paid: TRAFFIC_PAGES, account: world.setup.account })
    }
    await advanceTime(ms - TRAFFIC_DELAY_MS)
  },
  outage(world) {
    const outages = Object.entries(createOutages(world))
    const [name, fault] = world.pick([...outages, ...outages.slice(0, 2)])
    world.trace.note(name)
    world.stripe.faults.add(fault)
  },
  refundOutage(world) {
    world.trace.note('every refund gets a 500')
    world.stripe.faults.add(createRefundOutage())
  },
  repair(world) {
    world.trace.note('all outages end')
    world.stripe.faults.clear()
    world.stripe.faults.add(...createRandomFaults(world))
  },
  async prune(world) {
    world.trace.note('prune')
    for (const endpoint of ['stripe', 'stripe-refunds']) {
      const { journal, stripe } = world
      const options = { baseUrl: 'https://api.stripe.com', endpoint, scope: SCOPE, journal, fetch: stripe.fetch }
      const client = createBillingClient(options)
      await settled(prune(client, { bodiesAfterMs: 0 }))
      await settled(client.close())
    }
  },
  async backup(world) {
    world.backup = { ...(await backUp(world.journal)), tick: world.trace.note('backup') }
  },
  restore: async (world) => await replaceJournal(world, world.backup),
  lose: async (world) => await replaceJournal(world, undefined),
} satisfies Record<string, (world: World) => Promise<void> | void>

export type StepKind = keyof typeof STEPS

/** A server, or a worker that is killed at some point of its work. */
function pickProcess(world: World): Process {
  if (world.random() < 0.75) return world.pickServer()
  const worker = world.boot('worker')
  worker.killAfter(Math.floor(world.random() * 11))
  return worker
}

function noteTraffic({ trace, hints }: World, line: string): void {
  const tick = trace.note(line)
  if (!hints.customer) trace.traffic.push(tick)
}

function pickSlowMethod(world: World): string | Card {
  return world.setup.currency === 'eur' ? DEBIT : { type: 'oxxo' }
}

function tryInPage(world: World, card: string | Card): void {
  const token = world.stripe.token(card)
  // The page may still show an old price.
  const amount = world.random() < 0.8 ? world.order.amount : 5000
  world.repeatTry = () => void payInPage(world, pickProcess(world), token, amount)
  world.repeatTry()
}

function tryInJob(world: World, card: string): void {
  const paymentMethod =
    card === 'removed' ? `pm_removed${world.trace.calls.length}` : world.stripe.saveCard(card, 'cus_1')
  world.trace.note(`${paymentMethod} is ${card}`)
  world.repeatTry = () => {
    const process = pickProcess(world)
    const order = { ...world.order, paymentMethod }
    world.call(process, 'job', paymentMethod, async () => await process.payments.charge(ORDER_ID, order))
  }
  world.repeatTry()
}

export function checkOut(world: World, process: Process): Call {
  const { amount, currency, customer, account, createdAt, intent } = world.order
  const { subscription, isEmbedded, lifetimeMs } = world.setup.checkout ?? {}
  const recurring = subscription && { interval: 'month' }
  const price_data = { currency, unit_amount: amount, product_data: { name: 'Chairs' }, recurring }
  const terms = {
    paid: {},
    trial: { trial_period_days: 14 },
    anchor: { billing_cycle_anchor: Math.floor((world.startMs + 1000 * DAY_MS) / 1000), proration_behavior: 'none' },
  }
  const stripe = {
    line_items: [{ price_data, quantity: 1 }],
    allow_promotion_codes: true,
    ...(subscription && { mode: 'subscription', subscription_data: terms[subscription] }),
    ...(isEmbedded && { ui_mode: 'embedded_page' }),
  }
  const call = world.call(process, 'checkout', `click-${world.trace.calls.length}`, async () => {
    const params = { stripe, customer, account, createdAt, lifetimeMs, intent }
    const answer = await checkoutInAnyMode(process.payments, ORDER_ID, params)
    if (answer.status !== 'requires-action' || process.isDead) return answer
    const handedOut = 'clientSecret' in answer ? String(answer.clientSecret) : answer.url
    call.subject = world.stripe.session(handedOut).id
    world.handOut(handedOut)
    return { ...answer, code: call.subject }
  })
  return call
}

/** The customer presses "Pay" in every tab, the oldest first. */
export function payOnHostedPage(world: World, card: string | Card, input?: SessionInput): void {
  for (const url of world.urls) {
    const { session, status } = world.stripe.paySession(url, card, input)
    if (status !== 'closed') world.trace.note(`the page of ${session.id} says ${status}`)
  }
}

export function payInPage(world: World, process: Process, token: string, amount: number): Call {
  const request = new Request(`${BASE_URL}/charges`, {
    method: 'POST',
    headers: { 'content-type': 'application/json', 'idempotency-key': `key-${token}` },
    body: JSON.stringify({ operationId: ORDER_ID, amount, currency: world.order.currency, paymentMethod: token }),
  })
  return world.call(process, 'page', token, async () => await ask(process, request))
}

/** Sends a request of a page, and returns the response in the terms of `charge`. */
async function ask(process: Process, request: Request): Promise<Answer> {
  const response = await process.payments.handle(request)
  const body = (await response.json()) as { status?: string; code?: string; error?: { code: string } }
  const byHttpStatus: Record<number, string> = { 402: 'declined', 422: 'refused', 503: 'checking' }
  if (body.error) return { status: byHttpStatus[response.status] ?? 'threw', code: body.error.code }
  const byStatus: Record<string, string> = { succeeded: 'paid', failed: 'declined', requires_action: 'requires-action' }
  return { status: byStatus[body.status ?? ''] ?? body.status ?? 'done', code: body.code }
}

function find(world: World, process: Process): void {
  world.call(
    process,
    'find',
    undefined,
    async () => (await process.payments.find(ORDER_ID, world.hints)) ?? { status: 'unknown-order' },
  )
}

function cancel(world: World, process: Process): void {
  world.call(process, 'cancel', undefined, async () => ({
    status: await process.payments.cancel(ORDER_ID, { ...world.hints, intent: world.order.intent }),
  }))
}

function refund(world: World, process: Process): void {
  const [id, amount] = world.pick([
    ['return-1', 500] as const,
    ['return-1', 500] as const,
    ['rest', undefined] as const,
  ])
  const params = { id, amount, ...world.hints, stripe: { metadata: { return: id } } }
  world.call(process, 'refund', id, async () => await process.payments.refund(ORDER_ID, params))
}

export function resume(world: World, process: Process, options?: PaymentsResumeOptions): Call {
  return world.call(process, 'resume', options && JSON.stringify(options), async () => {
    const summary = options ? await process.payments.resume(options) : await process.payments.resume()
    return { status: summary?.isComplete === false ? 'cut-off' : 'done' }
  })
}

export function replay(world: World, process: Process): Call {
  return world.call(process, 'resume', 'restore since the start', async () => {
    await process.payments.restore({ since: world.startMs, account: world.setup.account })
    return { status: 'done' }
  })
}

/** Adds other orders to the journal: declined ones, paid ones, and debits that the bank settles only at the end. */
export async function addBacklog(world: World): Promise<void> {
  const { payments } = world.boot('server', 'current')
  const { account } = world.setup
  const cards = [...Array<string>(BACKLOG_DECLINES).fill('pm_card_chargeDeclined'), 'pm_card_visa', DEBIT]
  const charge = async (card: string, index: number): Promise<void> => {
    const paymentMethod = world.stripe.saveCard(card, 'cus_2')
    const order = { amount: 900, currency: 'eur', customer: 'cus_2', account, createdAt: Date.now(), paymentMethod }
    await payments.charge(`other-${index}`, order)
  }
  const { lines } = world.trace
  const length = lines.length
  await settled(Promise.all(cards.map(charge)))
  lines.length = length
  world.trace.note(`the journal has ${cards.length} other orders`)
  for (const { type, data } of world.stripe.events) {
    const id = readMetadata(data.object)['billonce_order']
    if (type === 'payment_intent.processing' && id) world.otherDebits.set(id, String(data.object['id']))
  }
}

export async function deliver(world: World, process: Process, event: StripeEvent, subject = event.type): Promise<void> {
  const request = await world.stripe.webhook(event)
  const countSteps = (): number => process.journalCalls + world.trace.requests.length
  const before = countSteps()
  const call = world.call(process, 'webhook', subject, async () => await ask(process, request))
  // The signature is checked on another thread. Virtual time waits for it, or the seed would not repeat the history.
  while (call.status === 'running' && countSteps() === before) await flushPending()
}

export function settleDebits(world: World): void {
  for (const id of world.findIntents('processing')) world.stripe.settle(id, world.pick(['succeeded', 'failed']))
}

/** A person cancels the subscriptions at Stripe. */
export function cancelSubscriptions(world: World): void {
  for (const { id, status } of world.stripe.ledger.subscriptions)
    if (status !== 'canceled') world.stripe.cancelSubscription(id)
}

/** A process with callbacks runs once on the journal, as the shop's server does when it starts. */
export async function deploy(world: World): Promise<void> {
  const server = world.boot('server', 'current')
  resume(world, server)
  await settled(Promise.all(world.running))
  // Only a call that names the shop's old PaymentIntent can tell billonce of it.
  if (world.order.intent) await settled(server.payments.handle(new Request(`${BASE_URL}/charges/${ORDER_ID}`)))
}

export async function createOldIntent(world: World, card: string): Promise<void> {
  const confirm = card && `&payment_method=${world.stripe.saveCard(card, 'cus_1')}&confirm=true&return_url=${BASE_URL}`
  const body = `amount=5000&currency=eur&customer=cus_1${confirm}`
  await settled(postToStripe(world.stripe, 'payment_intents', body, world.setup.account))
  world.trace.hasOldDebit = card === DEBIT
  world.order = { ...world.order, intent: world.trace.events[0]?.intent }
}

async function replaceJournal(world: World, backup: World['backup']): Promise<void> {
  world.killAll()
  await flushPending()
  const tick = world.trace.note(backup ? 'the backup is restored' : 'the journal is lost')
  world.trace.losses.push({ fromTick: backup?.tick ?? 0, tick })
  await advanceTime(world.pick([1000, 90_000, 90_000, 1.05 * DAY_MS]))
  // Remembered, because the next journal no longer shows it.
  const isUsable = await hasUsableFirstKey(world)
  world.trace.hadUsableFirstKey ||= isUsable
  const isForgotten = backup !== undefined && world.random() < 0.5 && !isUsable
  world.journal = backup ? await restore(backup) : createJournal()
  world.trace.hasForgottenRestore ||= isForgotten
  if (backup && !isForgotten) await restoreUntilComplete(world)
  await deploy(world)
}

/** The shop takes no payment before `restore` has resolved, so it waits for Stripe to recover. */
async function restoreUntilComplete(world: World): Promise<void> {
  const server = world.boot('server', 'current')
  for (let isComplete = false, calls = 0; !isComplete && calls < 3; calls += 1) {
    if (calls > 0) world.stripe.faults.clear()
    const call = replay(world, server)
    await settled(Promise.all(world.running))
    isComplete = call.status === 'done'
  }
}

/**
 * Limit: if Stripe has not stored the first create of an order that is under a day old, a restored journal creates an
 * intent under that key without noticing the later ones. Likewise, it gets an unused intent replayed whose ID was lost
 * in a crash, and misses the session that has followed. Only `restore({ since })` prevents that.
 */
async function hasUsableFirstKey({ journal, stripe, setup, startMs, trace }: World): Promise<boolean> {
  if (!setup.hasCreatedAt || Date.now() - startMs > KEY_WINDOW_MS) return false
  if (trace.hadUsableFirstKey) return true
  const revisions = await journal.history({ scope: SCOPE, kind: 'stripe-payment', operationId: ORDER_ID })
  const own = revisions.filter(({ fingerprint }) => 'amount' in fingerprint || 'checkout' in fingerprint)
  const [first, second] = own.toSorted((a, b) => a.revision - b.revision)
  const isStored = stripe.ledger.requests.some(
    ({ key, did }) => key === first?.key && ['executed', 'failed'].includes(did),
  )
  if (!first || !second) return false

  const isReplacedBySession = 'amount' in first.fingerprint && 'checkout' in second.fingerprint
  const isFirstIntentUnused = trace.events.filter(({ intent }) => intent === trace.events[0]?.intent).length === 1
  return !isStored || (isReplacedBySession && isFirstIntentUnused)
}
