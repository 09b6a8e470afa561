/** Turns a seed into a history of one or two invoices. A plan is plain data, so it can be shrunk and pinned. */
import { seeded } from '../../support/seeded.ts'
import type { OptionalListing } from '../journal.ts'

export const MINUTE_MS = 60_000
export const HOUR_MS = 3_600_000

/** What the bank does with a saved card is in `CardApi`. `null` is no card. */
const CARDS = ['good', 'spare', 'empty', 'stolen', '3ds'] as const
export type Card = (typeof CARDS)[number] | 'debit'

/** The first three can also last, as an outage. */
export const API_FAULTS = [
  '429',
  '503',
  'refused',
  'response-lost',
  '503-though-done',
  'request-lost',
  'late',
  'slow',
] as const
/** With either 500, the route has rolled its row back. With `500-after-charge`, it had charged the card by then. */
export type ApiFault = (typeof API_FAULTS)[number] | '500' | '500-after-charge'

/** How the API's search by operation ID behaves. `SearchIndex` has the details. */
export const SEARCHES = [
  'right',
  'lags',
  'stalls',
  'forgets',
  'ignores-query',
  'matches-prefix',
  'wrong-account',
] as const

/** Usage, credits, or a charge that is no invoice's. */
export interface Write {
  readonly kind: 'charge' | 'credits' | 'usage'
  readonly scope: string
  readonly operationId: string
  readonly meter?: string
  readonly card?: Card
}

export const FUNCTIONS = ['load', 'markPaid', 'onPaid', 'onDeclined', 'onActionRequired'] as const
export type FunctionName = (typeof FUNCTIONS)[number]

/** `too-slow` outlasts the 10 s that billonce waits for `load`. A fault that ends in `after` lets the function work first. */
export const FUNCTION_FAULTS = ['throws', 'throws-after', 'slow', 'too-slow', 'crash-before', 'crash-after'] as const
export const JOURNAL_FAULTS = ['crash-before', 'crash-after', 'fails', 'fails-but-written'] as const

export const CHANGES = ['price', 'zero', 'void', 'transfer', 'card', 'card-only', 'same-card', 'no-card'] as const

export interface Setting {
  /** With `start`, the workers keep running. With `resume`, each job, click and cron run gets a fresh client. */
  readonly driver: 'start' | 'resume'
  readonly workers: number
  /** Whether a worker can detect that another has crashed. */
  readonly seesTheDead: boolean
  readonly operationIds: 'local' | 'shared'
  /** With `key-and-body`, the API takes another body under a used key for a new payment. */
  readonly deduplicatesBy: 'key' | 'key-and-body'
  readonly checksKeyFirst: boolean
  readonly keepsRejections: boolean
  readonly hasLookUp: boolean
  /** `marks-paid` does what `markPaid` does. `stores-id` also stores the ID on a void or repriced invoice. */
  readonly webhook: 'none' | 'marks-paid' | 'stores-id'
  readonly hasOnDeclined: boolean
  readonly hasOnActionRequired: boolean
  /** The first card of each invoice. */
  readonly cards: readonly (Card | null)[]
  readonly writes: readonly Write[]
  /** With more than one, the workers use `createTenants`, and the invoices take turns. */
  readonly scopes: readonly string[]
  readonly cronIntervalMs: number
  /** The client's `retry.maxAttempts`. */
  readonly maxAttempts: number
  readonly keyRetentionMs: number
  readonly search: (typeof SEARCHES)[number] | 'none'
  /** Whether one search lists the rows of all scopes. */
  readonly sharesAccount: boolean
  /** Whether a right search also replaces `statusPath`. */
  readonly searchesForStatus: boolean
  readonly listings: readonly OptionalListing[]
  /** Whether support may be slow to act on `unknown`, or only acknowledge it and then do the work by hand. */
  readonly isSupportCareless: boolean
  /** The time from the end of the faults to the next sale, or `null` if there is none. */
  readonly quietMs: number | null
}

/** `who` is a worker, `what` an invoice, and `write` one of the other writes. */
export type Step =
  | { readonly do: 'wait'; readonly ms: number }
  | { readonly do: 'job'; readonly who: number; readonly what: number; readonly background: boolean }
  | { readonly do: 'call'; readonly who: number; readonly write: number; readonly background: boolean }
  | { readonly do: 'cancel'; readonly who: number; readonly write: number }
  | { readonly do: 'cancel'; readonly who: number; readonly what: number }
  /** Other customers make one write of each kind in each scope. */
  | { readonly do: 'sale'; readonly who: number }
  /** If the search is one that stalls, it gets no new rows for this time, and for `searches` more requests. */
  | { readonly do: 'stall'; readonly ms: number; readonly searches: number }
  | { readonly do: 'change'; readonly what: number; readonly how: (typeof CHANGES)[number]; readonly card: Card }
  | { readonly do: 'click'; readonly who: number; readonly what: number; readonly card: Card }
  /** The customer passes or fails 3-D Secure, and every open debit ends in the same way. */
  | { readonly do: 'authenticate'; readonly what: number; readonly isPassed: boolean }
  | { readonly do: 'set-balance'; readonly card: Card; readonly hasFunds: boolean }
  | { readonly do: 'api-fault'; readonly how: ApiFault }
  | {
      readonly do: 'outage'
      readonly how: ApiFault
      readonly ms: number
      /** What the first requests of the first keys meet instead. */
      readonly firsts?: readonly ApiFault[]
      /** Whether sales and look-ups still work. */
      readonly isPartial?: boolean
    }
  /** The fault lets `skip` calls of that worker pass, and then hits `times` calls. */
  | {
      readonly do: 'fault'
      readonly who: number
      readonly place: FunctionName | 'journal'
      readonly how: (typeof FUNCTION_FAULTS)[number] | (typeof JOURNAL_FAULTS)[number]
      readonly skip: number
      readonly times: number
    }
  | { readonly do: 'kill'; readonly who: number }
  /** Every worker is killed, and stays down. */
  | { readonly do: 'shut-down'; readonly ms: number }
  /** Support answers every alert. `choice` seeds what the printed steps leave to them. */
  | { readonly do: 'support'; readonly choice: number }

export interface Plan {
  readonly seed: number
  readonly setting: Setting
  readonly steps: readonly Step[]
}

const WAITS_MS = [5, 20, 50, 100, 300, 1000, 5000, 30_000, 130_000, 5 * MINUTE_MS, 20 * MINUTE_MS]

interface Dice {
  readonly random: () => number
  readonly chance: (share: number) => boolean
  readonly below: (count: number) => number
  readonly oneOf: <const Item>(items: readonly Item[]) => Item
}

export function createDice(seed: number): Dice {
  // Neighbouring seeds of this generator would begin alike.
  const random = seeded(Math.imul(seed, 0x9e3779b1))
  const below = (count: number): number => Math.floor(random() * count)
  return { random, below, chance: (share) => random() < share, oneOf: (items) => items[below(items.length)]! }
}

export function generatePlan(seed: number): Plan {
  const { random, chance, below, oneOf } = createDice(seed)

  const setting: Setting = {
    driver: oneOf(['start', 'start', 'resume']),
    workers: oneOf([1, 2, 2, 3]),
    seesTheDead: chance(0.5),
    operationIds: oneOf(['local', 'shared']),
    deduplicatesBy: oneOf(['key', 'key-and-body']),
    checksKeyFirst: chance(0.5),
    keepsRejections: chance(0.5),
    hasLookUp: chance(0.4),
    webhook: oneOf(['none', 'none', 'marks-paid', 'stores-id']),
    hasOnDeclined: chance(0.8),
    hasOnActionRequired: chance(0.8),
    cards: Array.from({ length: oneOf([1, 1, 2]) }, () => oneOf([...CARDS, 'empty', 'stolen', null])),
    writes: [],
    scopes: ['shop/test'],
    cronIntervalMs: 5 * MINUTE_MS,
    maxAttempts: 5,
    keyRetentionMs: 24 * HOUR_MS,
    search: 'none',
    sharesAccount: false,
    searchesForStatus: false,
    listings: [],
    isSupportCareless: false,
    quietMs: null,
  }
  const hasCheckout = chance(0.4)

  const createJob = (what: number): Step => ({ do: 'job', who: below(setting.workers), what, background: chance(0.5) })
  const createWait = (): Step => ({ do: 'wait', ms: oneOf(WAITS_MS) })

  const createFault = (): Step => {
    const who = below(setting.workers)
    const roll = random()
    if (roll < 0.3) return { do: 'api-fault', how: oneOf(API_FAULTS) }
    if (roll < 0.6)
      return {
        do: 'outage',
        how: oneOf(['429', '429', '503', '503', 'refused', 'response-lost']),
        ms: oneOf([3000, MINUTE_MS, 4 * MINUTE_MS, 30 * MINUTE_MS]),
      }
    if (roll < 0.8) return { do: 'fault', who, place: 'journal', how: oneOf(JOURNAL_FAULTS), skip: below(12), times: 1 }

    const place = oneOf(['load', 'load', ...FUNCTIONS])
    const skip = place === 'load' ? below(4) : 0
    return { do: 'fault', who, place, how: oneOf(FUNCTION_FAULTS), skip, times: oneOf([1, 1, 3]) }
  }

  const createSteps = (): Step[] => {
    const who = below(setting.workers)
    const what = below(setting.cards.length)
    const card = oneOf(CARDS)
    const roll = random()
    if (roll < 0.2) return Array.from({ length: oneOf([1, 1, 2, 4]) }, () => createJob(what))
    if (roll < 0.35) return [createFault(), createJob(what)]
    if (roll < 0.43) return [createFault()]
    if (roll < 0.68) {
      const how = oneOf([...CHANGES, 'price', 'price', 'card', 'card', 'card-only', 'same-card'])
      return [{ do: 'change', what, how, card }, ...(chance(0.5) ? [createJob(what)] : [])]
    }
    if (roll < 0.78) return [hasCheckout ? { do: 'click', who, what, card } : createWait()]
    if (roll < 0.82) return [{ do: 'authenticate', what, isPassed: chance(0.5) }]
    if (roll < 0.85) return [{ do: 'set-balance', card: oneOf(['good', 'empty']), hasFunds: chance(0.5) }]
    if (roll < 0.89) return [{ do: 'kill', who }]
    if (roll < 0.905) return [{ do: 'shut-down', ms: oneOf([2 * HOUR_MS, 25 * HOUR_MS]) }]
    return [createWait(), { do: 'support', choice: below(1000) }]
  }

  // Most invoices would otherwise be paid by their first job.
  const steps: Step[] = chance(0.7) ? [createFault()] : []
  if (chance(0.8)) steps.push(createJob(0), createWait())

  for (let count = 3 + below(12); count > 0; count -= 1) {
    steps.push(...createSteps())
    if (chance(0.75)) steps.push(createWait())
  }
  return { seed, setting, steps }
}
