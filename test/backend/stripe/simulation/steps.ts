/** The things that can happen to an order. A step starts calls; the history decides whether to wait for them. */
import { createBillingClient } from 'billonce'
import { prune } from 'billonce/desk'
import type { Card, SessionInput, StripeEvent } from 'billonce/testing/stripe'
import { pass, quiet, settled } from '../../../support/world.ts'
import { backUp, createJournal, restore } from './database.ts'
import { createOutages, createRandomFaults, createRefundOutage } from './faults.ts'
import type { Process } from './process.ts'
import type { Call } from './trace.ts'
import { addTraffic, OTHER_ORDER } from './traffic.ts'
import { DAY_MS, ORDER_ID, SCOPE } from './world.ts'
import type { Answer, World } from './world.ts'

const BASE_URL = 'https://shop.example/billing'
const THREE_D_SECURE = 'pm_card_threeDSecure2Required'
const CARDS = ['pm_card_visa', 'pm_card_chargeDeclined', 'pm_card_chargeDeclined', THREE_D_SECURE]
const DEBIT = 'pm_sepaDebit_successDelayed_de'
/** Without `createdAt`, an order is only searched for while the journal is younger than 30 days. */
const MAX_AGE_WITHOUT_CREATED_AT_MS = 25 * DAY_MS

export const STEPS = {
  page: (world) => tryInPage(world, world.pick([...CARDS, pickSlowMethod(world)])),
  /** A payment whose result comes later. */
  slowPage: (world) => tryInPage(world, world.pick([THREE_D_SECURE, pickSlowMethod(world)])),
  job: (world) => tryInJob(world, world.pick([...CARDS, 'pm_card_visa', 'removed', DEBIT])),
  paidJob: (world) => tryInJob(world, 'pm_card_visa'),
  checkout: (world) => void checkOut(world, pickProcess(world, 'current')),
  hosted(world) {
    const promotionCode = world.pick([undefined, undefined, 'SIXTY', 'FREE'])
    payOnHostedPage(world, world.pick([...CARDS, pickSlowMethod(world)]), { promotionCode })
  },
  /** A payment on the hosted page whose result comes later. */
  slowHosted(world) {
    const card = world.pick([THREE_D_SECURE, THREE_D_SECURE, pickSlowMethod(world), 'pm_card_visa'])
    payOnHostedPage(world, card, { isSlow: card === 'pm_card_visa' })
  },
  async traffic(world) {
    world.trace.note('other customers open 101 sessions')
    await addTraffic(world.stripe, world.setup.account)
  },
  signIn(world) {
    world.order = { ...world.order, customer: 'cus_1' }
    world.trace.note('the customer signs in')
  },
  async lateSession(world) {
    await settled(world.completeFailedCreates())
  },
  resumeSince: (world) => resume(world, pickProcess(world, 'current'), new Date(world.startMs)),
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
  resume: (world) => resume(world, pickProcess(world)),
  /** Support runs a script that has no callbacks. */
  script: (world) => world.pick([find, find, resume, refund])(world, world.boot('script')),
  async webhook(world) {
    const events = world.stripe.events.filter(({ data }) => data.object['client_reference_id'] !== OTHER_ORDER)
    if (events.length > 0) await deliver(world, pickProcess(world), world.pick([...events, ...events.slice(-1)]))
  },
  async start(world) {
    const process = world.boot('worker')
    world.trace.note(`${process.name}: start`)
    process.payments.start()
    await pass(world.random() * 300_000)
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
    const [charge] = world.stripe.ledger.charges
    const left = world.stripe.ledger.refunds.reduce((rest, { amount }) => rest - amount, charge?.amount ?? 0)
    if (charge && left >= 500) world.stripe.refund(charge.intent, 500)
  },
  price(world) {
    world.order = { ...world.order, amount: world.order.amount === 5000 ? 6000 : 5000 }
    world.trace.note(`the price is ${world.order.amount}`)
  },
  minutes: async (world) => await pass(world.random() * 180_000),
  async days(world) {
    const ms = world.pick([0.1, 0.97, 1.05, 1.05, 2, 8]) * DAY_MS
    if (world.setup.hasCreatedAt || Date.now() + ms - world.startMs < MAX_AGE_WITHOUT_CREATED_AT_MS) await pass(ms)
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
      await settled(prune(client, { finalMs: 0 }))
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
function pickProcess(world: World, version?: string): Process {
  if (world.random() < 0.75) return world.pickServer(version)
  const worker = world.boot('worker', version)
  worker.killAfter(Math.floor(world.random() * 11))
  return worker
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
  const { amount, currency, customer, account, createdAt } = world.order
  const price_data = { currency, unit_amount: amount, product_data: { name: 'Chairs' } }
  const stripe = { line_items: [{ price_data, quantity: 1 }], allow_promotion_codes: true }
  const call = world.call(process, 'checkout', `click-${world.trace.calls.length}`, async () => {
    const answer = await process.payments.checkout(ORDER_ID, { stripe, customer, account, createdAt })
    if (answer.status !== 'requires-action' || process.isDead) return answer
    call.subject = world.stripe.session(answer.url).id
    world.handOut(answer.url)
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
    async () =>
      (await process.payments.find(ORDER_ID, { account: world.setup.account })) ?? { status: 'unknown-order' },
  )
}

function cancel(world: World, process: Process): void {
  world.call(process, 'cancel', undefined, async () => ({
    status: await process.payments.cancel(ORDER_ID, { account: world.setup.account }),
  }))
}

function refund(world: World, process: Process): void {
  const [id, amount] = world.pick([
    ['return-1', 500] as const,
    ['return-1', 500] as const,
    ['rest', undefined] as const,
  ])
  const params = { id, amount, account: world.setup.account, stripe: { metadata: { return: id } } }
  world.call(process, 'refund', id, async () => await process.payments.refund(ORDER_ID, params))
}

export function resume(world: World, process: Process, since?: Date): void {
  const { payments } = process
  world.call(process, 'resume', since && 'since the start', async () => {
    await (since ? payments.resume({ since, account: world.setup.account }) : payments.resume())
    return { status: 'done' }
  })
}

export async function deliver(world: World, process: Process, event: StripeEvent): Promise<void> {
  const request = await world.stripe.webhook(event)
  const before = process.journalCalls
  const call = world.call(process, 'webhook', event.type, async () => await ask(process, request))
  // The signature is checked on another thread. Virtual time waits for it, or the seed would not repeat the history.
  while (call.status === 'running' && process.journalCalls === before) await quiet()
}

export function settleDebits(world: World): void {
  for (const id of world.findIntents('processing')) world.stripe.settle(id, world.pick(['succeeded', 'failed']))
}

/** A process with callbacks runs once on the journal, as the shop's server does when it starts. */
export async function deploy(world: World): Promise<void> {
  resume(world, world.boot('server', 'current'))
  await settled(Promise.all(world.running))
}

async function replaceJournal(world: World, backup: World['backup']): Promise<void> {
  world.killAll()
  await quiet()
  const tick = world.trace.note(backup ? 'the backup is restored' : 'the journal is lost')
  world.trace.losses.push({ fromTick: backup?.tick ?? 0, tick })
  await pass(world.pick([1000, 90_000, 90_000, 1.05 * DAY_MS]))
  const needsResumeSince = backup !== undefined && (await hasSkippedKey(world))
  world.journal = backup ? await restore(backup) : createJournal()
  await deploy(world)
  if (!needsResumeSince) return
  resume(world, world.boot('server', 'current'), new Date(world.startMs))
  await settled(Promise.all(world.running))
}

/**
 * Whether the order has moved past a revision whose key Stripe never stored. Limit: a restored journal would create an
 * intent under that key without noticing the later ones. Only `resume({ since })` prevents that, as the manual says.
 */
async function hasSkippedKey({ journal, stripe }: World): Promise<boolean> {
  const revisions = await journal.history({ scope: SCOPE, kind: 'stripe-payment', operationId: ORDER_ID })
  const isStored = (key: string): boolean =>
    stripe.ledger.requests.some((request) => request.key === key && ['executed', 'failed'].includes(request.did))
  return revisions.some(({ key, revision }) => revision < revisions.length && !isStored(key))
}
