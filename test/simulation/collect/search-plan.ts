/**
 * Turns a seed into a history for the search by operation ID: a few incidents, each of which leaves writes in doubt, with
 * other customers' sales around them.
 */
import { createDice, generatePlan, HOUR_MS, JOURNAL_FAULTS, MINUTE_MS, SEARCHES } from './plan.ts'
import type { ApiFault, Card, Plan, Setting, Step, Write } from './plan.ts'

const CARDS: readonly Card[] = ['good', 'good', 'spare', 'spare', 'empty', 'stolen', 'debit', '3ds']
const FIRST_FAULTS: readonly ApiFault[] = [
  'request-lost',
  '503',
  '503',
  'response-lost',
  'response-lost',
  '503-though-done',
  'late',
  '429',
  '500',
  '500-after-charge',
]
const WAITS_MS = [100, 1000, 30_000, 3 * MINUTE_MS, 20 * MINUTE_MS]

/** @param search replaces the seed's own kind of search, and changes nothing else */
export function generateSearchPlan(seed: number, search?: Setting['search']): Plan {
  const { random, chance, below, oneOf } = createDice(seed + 2 ** 30)

  const scopes = chance(0.25) ? ['org_1', 'org_2'] : ['shop/test']
  const writes = Array.from({ length: oneOf([1, 2, 3]) }, (_, index): Write => {
    const kind = oneOf(['usage', 'usage', 'usage', 'charge', 'charge', 'credits'])
    const fields = { charge: { card: oneOf(CARDS.slice(0, -1)) }, credits: {}, usage: { meter: 'exports' } }
    return { kind, scope: oneOf(scopes), operationId: `${kind}-${index}`, ...fields[kind] }
  })

  // The same operation ID at another tenant or meter.
  const model = writes[0]!
  const otherScope = scopes.find((scope) => scope !== model.scope)
  if (chance(0.3) && (otherScope ?? model.meter))
    writes.push(otherScope ? { ...model, scope: otherScope } : { ...model, meter: 'seats' })

  const ownSearch = chance(0.3) ? 'right' : oneOf([...SEARCHES, 'stalls'])
  const setting: Setting = {
    ...generatePlan(seed).setting,
    workers: oneOf([1, 1, 2]),
    hasLookUp: false,
    cards: Array.from({ length: oneOf([1, 2]) }, () => oneOf(CARDS)),
    writes,
    scopes,
    // A history costs about as much as it has attempts, so these are mostly below the usual values.
    cronIntervalMs: 20 * MINUTE_MS,
    maxAttempts: oneOf([2, 2, 2, 5]),
    keyRetentionMs: (chance(0.02) ? 24 : 3) * HOUR_MS,
    search: search ?? ownSearch,
    sharesAccount: chance(0.5),
    searchesForStatus: chance(0.5),
    listings: chance(0.8) ? ['listSuccesses', 'listUnhandled'] : ['listUnhandled'],
    isSupportCareless: chance(0.5),
    quietMs: chance(0.9) ? oneOf([5 * MINUTE_MS, 5 * MINUTE_MS, 5 * MINUTE_MS, 3 * HOUR_MS]) : null,
  }
  const beyondKeyMs = setting.keyRetentionMs + 10 * MINUTE_MS
  const hasCheckout = chance(0.15)

  const pickWorker = (): number => below(setting.workers)
  const createWait = (): Step => ({ do: 'wait', ms: oneOf(WAITS_MS) })
  const createSale = (): Step => ({ do: 'sale', who: pickWorker() })
  const createJob = (what: number): Step => ({ do: 'job', who: pickWorker(), what, background: chance(0.5) })

  /** Something that happens while writes are in doubt. */
  const createEvent = (): Step[] => {
    const who = pickWorker()
    const what = below(setting.cards.length)
    const card = oneOf(CARDS)
    const roll = random()

    if (roll < 0.35) {
      const how = oneOf(['price', 'price', 'card', 'card', 'void', 'void', 'transfer', 'same-card', 'no-card'])
      return [{ do: 'change', what, how, card }, ...(chance(0.7) ? [createJob(what)] : [])]
    }
    if (roll < 0.43) return [{ do: 'cancel', who, write: below(writes.length) }]
    if (roll < 0.48) return [{ do: 'cancel', who, what }]
    if (roll < 0.56) return [{ do: 'kill', who }]
    if (roll < 0.64)
      return [{ do: 'fault', who, place: 'journal', how: oneOf(JOURNAL_FAULTS), skip: below(30), times: 1 }]
    if (roll < 0.7) return [{ do: 'set-balance', card: 'good', hasFunds: false }]
    if (roll < 0.75) return [{ do: 'authenticate', what, isPassed: chance(0.5) }]
    if (roll < 0.83) return [{ do: 'support', choice: below(1000) }]
    if (roll < 0.92) return [createSale()]
    return [hasCheckout ? { do: 'click', who, what, card } : createJob(what)]
  }
  const createEvents = (): Step[] => Array.from({ length: below(3) }, () => [...createEvent(), createWait()]).flat()

  const createIncident = (calls: readonly Step[]): Step[] => {
    const firsts = calls.map(() => oneOf(FIRST_FAULTS))
    const how = oneOf(['503', '503', '503', '503', 'refused', 'refused', '429', 'request-lost', '500'])
    const ms = oneOf([3000, 4 * MINUTE_MS, 4 * MINUTE_MS, 40 * MINUTE_MS, beyondKeyMs, beyondKeyMs, beyondKeyMs])
    const wait: Step = { do: 'wait', ms: ms / 2 }

    return [
      { do: 'stall', ms: ms + oneOf([MINUTE_MS, 10 * MINUTE_MS, HOUR_MS, beyondKeyMs]), searches: below(6) },
      { do: 'outage', how, ms, firsts, isPartial: chance(0.2) },
      ...calls,
      { do: 'wait', ms: oneOf([300, 2000]) },
      ...createEvents(),
      wait,
      ...createEvents(),
      chance(0.15) ? { do: 'shut-down', ms: ms / 2 } : wait,
      ...createEvents(),
      ...(chance(0.15) ? [{ do: 'support', choice: below(1000) } as const] : []),
      ...(chance(0.6) ? [{ do: 'wait', ms: 3 * MINUTE_MS } as const, createSale(), createWait()] : []),
      ...createEvents(),
    ]
  }

  const calls = [
    ...setting.cards.map((_, what): Step =>
      hasCheckout && chance(0.5) ? { do: 'click', who: pickWorker(), what, card: oneOf(CARDS) } : createJob(what),
    ),
    ...writes.map((_, write): Step => ({ do: 'call', who: pickWorker(), write, background: chance(0.5) })),
  ]
  const incidents = oneOf([1, 1, 2])
  // The calls of group 0 come before any incident.
  const groups = calls.map(() => (chance(0.15) ? 0 : 1 + below(incidents)))
  const listCalls = (group: number): Step[] => calls.filter((_, index) => groups[index] === group)

  const steps: Step[] = [...(chance(0.9) ? [createSale()] : []), ...listCalls(0), { do: 'wait', ms: 20 * MINUTE_MS }]
  for (let group = 1; group <= incidents; group += 1) steps.push(...createIncident(listCalls(group)))
  return { seed, setting, steps }
}
