/** Makes a history from a seed, plays it, and shortens one that fails. Needs fake timers. */
import { vi } from 'vitest'
import { HistoryTracker } from '../../../support/replay.ts'
import { seeded } from '../../../support/seeded.ts'
import { advanceTime, restartVirtualTime, settled } from '../../../support/world.ts'
import { recover } from './ending.ts'
import { createRandomFaults } from './faults.ts'
import { INVARIANTS, KEPT_WITHOUT_RESTORE } from './invariants.ts'
import {
  addBacklog,
  cancelSubscriptions,
  checkOut,
  createOldIntent,
  deploy,
  payInPage,
  payOnHostedPage,
  STEPS,
} from './steps.ts'
import type { StepKind } from './steps.ts'
import type { Call } from './trace.ts'
import { DAY_MS, World } from './world.ts'
import type { CheckoutSetup, Setup, Versions } from './world.ts'

export interface History {
  readonly seed: number
  readonly setup: Setup
  readonly steps: readonly { readonly kind: StepKind; readonly seed: number }[]
}

export interface Result {
  /** Descriptions by the name of the invariant. */
  readonly violations: ReadonlyMap<string, string>
  readonly lines: readonly string[]
}

const RUNS_PER_HISTORY = 8
const MAX_PAGE_REPEATS = 3
const OLD_INTENT_CARDS = ['', '', 'pm_card_threeDSecure2Required', 'pm_sepaDebit_successDelayed_de']
/** Single steps, and short runs of steps that chance alone would seldom put together. */
type Run = StepKind | readonly StepKind[]
const ALWAYS: readonly Run[] = ['page', 'job', 'repeat', 'resume', 'cron', 'minutes', 'days', 'customer', 'bank']
/** A history draws from only some of these groups, so that the steps of a group meet often. */
const GROUPS: readonly (readonly Run[])[] = [
  ['price', 'dashboard', ['slowPage', 'price', 'page'], ['slowPage', 'job']],
  ['poll', 'find', 'webhook', 'start'],
  ['cancel', ['slowPage', 'cancel']],
  ['script', ['slowPage', 'customer', 'bank', 'script']],
  [
    'outage',
    'repair',
    ['outage', 'job', 'repair'],
    ['outage', 'job', 'page', 'repair'],
    ['outage', 'job', 'poll', 'repair'],
  ],
  [
    'refund',
    'stripe',
    'dashboard',
    ['paidJob', 'refund'],
    ['paidJob', 'refundOutage', 'refund', 'repair', 'days', 'resume'],
  ],
  ['prune'],
  ['lose', ['slowPage', 'lose', 'cancel'], ['lose', 'find'], ['lose', 'refund'], ['lose', 'outage', 'page', 'repair']],
  ['backup', 'restore', ['backup', 'slowPage', 'price', 'page', 'restore'], ['outage', 'job', 'backup', 'repair']],
  [
    ['backup', 'removedJob', 'paidJob', 'restore', 'paidJob'],
    ['backup', 'outage', 'page', 'repair', 'price', 'page', 'restore', 'page'],
  ],
]

/** The same for a shop that uses the hosted page. Cards are a group here, so some shops have only sessions. */
const CHECKOUT_ALWAYS: readonly Run[] = [
  'checkout',
  'hosted',
  ['checkout', 'slowHosted'],
  ['checkout', 'slowHosted', 'price', 'checkout'],
  ['price', 'checkout'],
  'resume',
  'cron',
  'minutes',
  'days',
  'customer',
  'bank',
]
const CHECKOUT_GROUPS: readonly (readonly Run[])[] = [
  ['page', 'job', 'repeat', ['slowPage', 'checkout'], ['checkout', 'slowHosted', 'page'], ['checkout', 'job']],
  ['poll', 'find', 'webhook', 'start'],
  ['cancel', ['checkout', 'slowHosted', 'cancel']],
  ['signIn', ['checkout', 'slowHosted', 'signIn', 'checkout']],
  ['script', 'dashboard', 'refund', 'prune', ['checkout', 'hosted', 'find', 'prune']],
  ['outage', 'repair', 'lateSession', ['outage', 'checkout', 'repair'], ['outage', 'price', 'checkout', 'repair']],
  ['lose', 'replay', ['checkout', 'lose'], ['checkout', 'slowHosted', 'lose'], ['lose', 'cancel'], ['lose', 'find']],
  [
    'backup',
    'restore',
    ['backup', 'price', 'checkout', 'slowHosted', 'restore'],
    ['backup', 'page', 'checkout', 'restore'],
    ['backup', 'outage', 'checkout', 'repair', 'price', 'checkout', 'hosted', 'restore', 'checkout'],
  ],
]
const SUBSCRIPTION_GROUPS: readonly (readonly Run[])[] = [
  ['renew', ['checkout', 'hosted', 'renew'], ['checkout', 'slowHosted', 'bank', 'renew']],
  ['unsubscribe', ['checkout', 'slowHosted', 'bank', 'checkout', 'unsubscribe', 'checkout']],
  [
    ['checkout', 'hosted', 'year', 'lose', 'checkout'],
    ['backup', 'checkout', 'slowHosted', 'year', 'restore', 'checkout'],
  ],
]

export function createHistory(seed: number): History {
  const random = seeded(seed)
  const pick = <T>(choices: readonly T[]): T => choices[Math.floor(random() * choices.length)] as T
  const hasCreatedAt = random() < 0.7
  const saving = { setup_future_usage: 'off_session' }
  const setup: Setup = {
    latencyMs: pick([0, 200]),
    changesCardInAction: random() < 0.5,
    cancelsDebits: random() < 0.5,
    faultRate: pick([0, 0, 0.15, 0.4]),
    hidesErrors: random() < 0.5,
    currency: pick(['eur', 'eur', 'eur', 'mxn']),
    account: seed % 5 === 0 ? 'acct_1' : undefined,
    hasCreatedAt,
    journalAgeMs: hasCreatedAt ? pick([0, 90 * DAY_MS]) : 0,
    stripe: pick([undefined, undefined, undefined, undefined, saving, { payment_method_options: { card: saving } }]),
    oldIntentCard: seed % 7 === 3 ? OLD_INTENT_CARDS[seed % OLD_INTENT_CARDS.length] : undefined,
    hasBacklog: random() < 0.15,
    isBusy: random() < 0.3,
    ending: pick(['plain', 'killed', 'killed', 'limited', 'start']),
  }
  const runs = [...ALWAYS, ...GROUPS.filter(() => random() < 0.4).flat()]
  return { seed, setup, steps: drawSteps(runs, [], random) }
}

/** A history in which the order can also be paid in Checkout. */
export function createCheckoutHistory(seed: number, isSubscription = false): History {
  const random = seeded(seed + 2 ** 30)
  const pick = <T>(choices: readonly T[]): T => choices[Math.floor(random() * choices.length)] as T
  const checkout: CheckoutSetup = {
    expireDuringPayment: (['reject', 'cancel-intent', 'let-finish'] as const)[seed % 3] ?? 'reject',
    linksIntentEarly: random() < 0.5,
    statusAfterAsyncFailure: random() < 0.5 ? 'canceled' : 'requires_payment_method',
    isGuest: !isSubscription && random() < 0.4,
    isEmbedded: random() < 0.3,
    retrievesClientSecret: random() < 0.7,
    lifetimeMs: pick([undefined, 1_800_000]),
    releasesStock: random() < 0.5,
    // Otherwise Stripe would take the first payment of a subscription that it never starts.
    completesAfterExpiry: isSubscription || random() < 0.3,
    ...(isSubscription && {
      subscription: pick(['paid', 'paid', 'paid', 'trial', 'anchor'] as const),
      afterFailedFirstDebit: pick(['active', 'active', 'canceled', 'past_due'] as const),
    }),
  }
  const groups = [...CHECKOUT_GROUPS, ...(isSubscription ? SUBSCRIPTION_GROUPS : [])]
  const runs = [...CHECKOUT_ALWAYS, ...groups.filter(() => random() < 0.4).flat()]
  // A guest has no saved card.
  const steps = drawSteps(runs, checkout.isGuest ? ['job'] : [], random)
  // In a busy account, other sessions push the order's off the first page of the list before the journal is lost.
  const isBusy = random() < 0.3
  const withTraffic = steps.flatMap((step) =>
    isBusy && ['lose', 'restore'].includes(step.kind) ? [{ ...step, kind: 'traffic' as const }, step] : [step],
  )
  const { setup } = createHistory(seed)
  // Neither a voucher nor an old PaymentIntent can pay for a subscription.
  const changes = isSubscription && ({ currency: 'eur', oldIntentCard: undefined } as const)
  const mayBeFree = !(checkout.isGuest && (isBusy || setup.isBusy))
  return { seed, setup: { ...setup, checkout: { ...checkout, mayBeFree }, ...changes }, steps: withTraffic }
}

/** A history in which the order is the sign-up for a subscription. */
export function createSubscriptionHistory(seed: number): History {
  return createCheckoutHistory(seed, true)
}

/** A history that begins with an abandoned 3-D Secure, which Stripe leaves in `requires_action`. */
export function createAbandonedHistory(seed: number): History {
  const { setup, steps } = createCheckoutHistory(seed, seed % 2 === 0)
  const checkout = { ...setup.checkout!, expireDuringPayment: 'let-finish' } as const
  return { seed, setup: { ...setup, checkout }, steps: [{ kind: 'abandon', seed }, ...steps] }
}

/** A history that begins with a job which Stripe rejects, and which runs again between the other steps. */
export function createRejectedHistory(seed: number): History {
  const { setup, steps } = createHistory(seed)
  const random = seeded(seed + 1)
  const toStep = (kind: StepKind) => ({ kind, seed: Math.floor(random() * 2 ** 31) })

  const start = (['rejectJobs', 'paidJob', 'repeat', 'backup'] as const).map(toStep)
  const repairAt = Math.floor(random() * 4)
  const rest = steps.flatMap((step, index) => [
    ...(index === repairAt ? [toStep('repair')] : []),
    toStep('repeat'),
    step,
  ])
  return { seed, setup, steps: [...start, ...rest] }
}

function drawSteps(runs: readonly Run[], without: readonly StepKind[], random: () => number): History['steps'] {
  return Array.from({ length: RUNS_PER_HISTORY }, () => runs[Math.floor(random() * runs.length)] ?? [])
    .flat()
    .filter((kind) => !without.includes(kind))
    .map((kind) => ({ kind, seed: Math.floor(random() * 2 ** 31) }))
}

export async function play({ seed, setup, steps }: History, versions: Versions): Promise<Result> {
  Math.random = seeded(seed)
  restartVirtualTime()
  const world = new World(setup, versions)
  if (setup.oldIntentCard !== undefined) await createOldIntent(world, setup.oldIntentCard)
  await deploy(world)
  if (setup.hasBacklog) await addBacklog(world)
  await STEPS.backup(world)
  world.stripe.faults.add(...createRandomFaults(world))
  for (const step of steps) {
    world.random = seeded(step.seed)
    const overlapsNext = world.random() < 0.25
    await STEPS[step.kind](world)
    await (overlapsNext ? advanceTime(world.random() * 500) : settled(Promise.all(world.running)))
  }
  world.random = seeded(seed)
  const unfinished = await recover(world)
  // Checked before the last payment too, because its `onPaid` would hide a try that ended in silence.
  const violations = new Map([...unfinished, ...findViolations(world)])
  // A person follows the alert about a subscription whose first payment has failed.
  if (world.trace.charges.length === 0) cancelSubscriptions(world)
  let last = await (setup.checkout && seed % 4 > 0 ? payOnNewPage(world) : payWithGoodCard(world))
  // An order never mixes a subscription with a card, so it has to be paid as it began.
  if (setup.checkout?.subscription && (last.code === 'not-possible' || last.code === 'other-payment'))
    last = await (last.kind === 'page' ? payOnNewPage(world) : payWithGoodCard(world))
  // Limit: if a shop has tried both modes for one order and then lost its journal, the order needs a new ID.
  const isMixed =
    setup.checkout?.subscription &&
    last.code === 'not-possible' &&
    world.trace.losses.length > 0 &&
    steps.some(({ kind }) => /page|job/i.test(kind))
  if (!isMixed && last.status !== 'paid' && last.code !== 'canceled' && last.code !== 'too-many-tries')
    violations.set('a good card pays in the end', `${last.status} ${last.code ?? ''}`)
  world.killAll()
  vi.clearAllTimers()
  const isPromised = ([name]: [string, string]): boolean =>
    !world.trace.hasForgottenRestore || KEPT_WITHOUT_RESTORE.includes(name)
  return { violations: new Map([...findViolations(world), ...violations].filter(isPromised)), lines: world.trace.lines }
}

/** A call replaces only one intent, and a lost journal can leave several. So the page repeats once for each. */
async function payWithGoodCard(world: World): Promise<Call> {
  const server = world.boot('server', 'current')
  const token = world.stripe.token('pm_card_visa')
  const count = (type: string): number => world.trace.events.filter((event) => event.type === type).length
  const maxRepeats = Math.max(MAX_PAGE_REPEATS, count('created') - count('canceled'))
  for (let repeats = 0; ; repeats += 1) {
    const call = payInPage(world, server, token, world.order.amount)
    await settled(Promise.all(world.running))
    if (call.status !== 'checking' || repeats === maxRepeats) return call
  }
}

/** Clicks "Buy" and pays, until `checkout` has a final answer. */
async function payOnNewPage(world: World): Promise<Call> {
  const server = world.boot('server', 'current')
  for (let repeats = 0; ; repeats += 1) {
    const call = checkOut(world, server)
    await settled(Promise.all(world.running))
    if (!['checking', 'requires-action'].includes(call.status) || repeats === MAX_PAGE_REPEATS) return call
    payOnHostedPage(world, 'pm_card_visa')
  }
}

function findViolations({ trace }: World): Map<string, string> {
  const violations = new Map<string, string>()
  for (const [name, check] of Object.entries(INVARIANTS)) {
    const violation = check(trace)
    if (violation !== undefined) violations.set(name, violation)
  }
  return violations
}

/** Removes every step and random fault that the violation does not need, and describes what is left. */
export async function explain(history: History, invariant: string, versions: Versions): Promise<string> {
  let shortest = history
  const keepIfFailing = async (candidate: History): Promise<void> => {
    if ((await play(candidate, versions)).violations.has(invariant)) shortest = candidate
  }
  for (let round = 0; round < 2; round += 1) {
    for (const simpler of [{ faultRate: 0 }, { hasBacklog: false }, { isBusy: false }, { ending: 'plain' }] as const)
      await keepIfFailing({ ...shortest, setup: { ...shortest.setup, ...simpler } })
    for (const step of shortest.steps.toReversed())
      await keepIfFailing({ ...shortest, steps: shortest.steps.filter((other) => other !== step) })
  }
  const { violations, lines } = await play(shortest, versions)
  return [
    `${invariant}: ${violations.get(invariant)}`,
    `Seed ${history.seed}, shortened to: ${shortest.steps.map(({ kind }) => kind).join(', ')}`,
    JSON.stringify(shortest.setup),
    ...lines,
  ].join('\n')
}

/**
 * Plays histories.
 *
 * @returns for each violated invariant, the failing seeds and the first such history; `''` if all invariants hold
 */
export async function simulate(histories: readonly History[], versions: Versions): Promise<string> {
  const failures = new Map<string, History[]>()
  const tracker = new HistoryTracker()
  for (const history of histories) {
    const { violations } = await tracker.play(history, () => play(history, versions))
    if (violations.size > 0) tracker.reportFailure(history)
    for (const name of violations.keys()) failures.set(name, [...(failures.get(name) ?? []), history])
  }
  const reports: string[] = []
  for (const [name, failed] of failures) {
    const seeds = failed.slice(0, 12).map(({ seed }) => seed)
    reports.push(`VIOLATED in ${failed.length} of ${histories.length} histories: ${name} (seeds ${seeds.join(', ')})`)
    for (const history of failed.slice(0, 1)) reports.push(await explain(history, name, versions))
  }
  return reports.join('\n\n')
}
