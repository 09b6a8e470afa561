/**
 * A history as data: who does what, and what goes wrong. A seed makes one; the same plan always plays the same way, so a plan
 * that fails can be made shorter, step by step, while it still fails.
 *
 * Left out are only histories in which no client can notice that something is wrong. docs/reference/limits.md lists
 * them for users:
 *
 * - a clock that is set back by as much as had passed unseen, or is days ahead when the server is asked what became of a request;
 * - a journal that is lost, or restored, after the server forgot the key, for an event without `eventAtMs`;
 * - a person who decides wrongly;
 * - a server that forgets its "no", and several devices;
 * - a server without keys, and a browser that sends a request twice by itself;
 * - a browser that does so, and a validator that changes its mind between the two.
 */
import { seeded } from '../support/seeded.ts'
import { JOURNAL_FAULTS } from './journal.ts'
import { NETWORK_FAULTS, SERVER_FAULTS } from './network.ts'
import type { FaultPlace } from './process.ts'

export interface Setting {
  /** `browser`: `fetch` may send twice. `node`: a process sees that another one is gone. `container`: it cannot. */
  readonly platform: 'browser' | 'node' | 'container'
  readonly places: 1 | 2
  readonly operationIds: 'shared' | 'local'
  readonly keepsRejections: boolean
  readonly takesKeys: boolean
  /** Usage travels in batches. */
  readonly isBatched: boolean
  readonly kinds: readonly ('charge' | 'usage' | 'credits')[]
}

interface Actor {
  /** The index of a process. Processes in the same place share a disk. */
  readonly who: number
}

/** An action of a user or their code. */
export type UserStep = Actor &
  (
    | {
        readonly do: 'call'
        readonly what: number
        readonly card: 'good' | 'declined' | 'slow-bank'
        /** `next`: the customer retries after a rejection. `forced`: the next revision, whatever the journal holds. */
        readonly as: 'first' | 'next' | 'forced' | 'reopen'
        readonly background: boolean
        readonly deadlineMs?: number
        readonly abortAfterMs?: number
      }
    | { readonly do: 'enqueue'; readonly what: number; readonly as: 'committed' | 'rolled-back' }
    | { readonly do: 'cancel' | 'retry-rejected' | 'look'; readonly what: number }
    /** A webhook with the server's current state, which arrives `lateMs` later. */
    | { readonly do: 'webhook'; readonly what: number; readonly lateMs: number }
    | { readonly do: 'reconcile'; readonly slowMs: number }
    | { readonly do: 'count'; readonly quantity: number }
    | { readonly do: 'start' | 'resume' }
  )

/** What happens to machines and processes. */
export type WorldStep = Actor &
  (
    | { readonly do: 'crash'; readonly downMs: number }
    | { readonly do: 'sign-in'; readonly scope: 'own' | 'other' | 'none' }
    | { readonly do: 'fault'; readonly place: FaultPlace; readonly how: string; readonly skip: number }
    | { readonly do: 'offline' | 'sleep'; readonly ms: number }
    | { readonly do: 'clock'; readonly errorMs: number }
    /** Wipes a place's disk and restarts its processes. */
    | { readonly do: 'wipe' }
  )

export type Step =
  | UserStep
  | WorldStep
  | { readonly do: 'bank'; readonly isPaid: boolean }
  | { readonly do: 'wait'; readonly ms: number }

export interface Plan {
  readonly seed: number
  readonly setting: Setting
  readonly steps: readonly Step[]
}

const MINUTE_MS = 60_000
const HOUR_MS = 60 * MINUTE_MS

export function generatePlan(seed: number): Plan {
  const random = seeded(seed)
  // Skip the first random numbers, which are similar for neighboring seeds.
  for (let turn = 0; turn < 5; turn += 1) random()
  const chance = (share: number): boolean => random() < share
  const oneOf = <T>(all: readonly T[]): T => all[Math.floor(random() * all.length)]!
  const isPlain = chance(0.75)
  const places = isPlain && chance(0.35) ? 2 : 1
  const takesKeys = isPlain || chance(0.5)
  const setting: Setting = {
    platform: oneOf(['browser', 'node', 'container']),
    places,
    operationIds: places === 1 && chance(0.25) ? 'local' : 'shared',
    keepsRejections: isPlain || !takesKeys,
    takesKeys,
    isBatched: isPlain && chance(0.15),
    kinds: chance(0.6) ? ['charge'] : ['charge', oneOf(['usage', 'credits', 'charge'])],
  }
  const processes = places * 2
  // Either a long time passes, or clocks are wrong and journals get lost.
  const isLong = chance(0.5)
  const mayWipe = !isLong && isPlain && setting.operationIds === 'shared'
  const errorsMs = isLong ? [0] : [0, 2 * HOUR_MS, 30 * HOUR_MS, -2 * HOUR_MS]
  const sleepsMs = [MINUTE_MS, HOUR_MS, ...(isLong ? [22 * HOUR_MS, 30 * HOUR_MS] : [])]

  const step = (): Step => {
    const who = Math.floor(random() * processes)
    const what = Math.floor(random() * setting.kinds.length)
    const roll = random()
    if (roll < 0.34) {
      return {
        do: 'call',
        who,
        what,
        card: chance(0.6) ? 'good' : oneOf(['declined', 'declined', 'slow-bank']),
        as: oneOf(['first', 'first', 'next', 'next', 'forced', 'reopen']),
        background: chance(0.2),
        ...(chance(0.3) ? { deadlineMs: oneOf([1000, 5000, 200_000]) } : {}),
        ...(chance(0.1) ? { abortAfterMs: oneOf([0, 50, 3000]) } : {}),
      }
    }
    if (roll < 0.62) {
      const place = oneOf(['journal', 'journal', 'network', 'network', 'server'] as const)
      // Without keys, delayed requests are the dangerous case, so make them more likely.
      const onWire = takesKeys ? NETWORK_FAULTS : (['late', 'late', ...NETWORK_FAULTS] as const)
      const faults = { journal: JOURNAL_FAULTS, network: onWire, server: SERVER_FAULTS }[place]
      return { do: 'fault', who, place, how: oneOf(faults), skip: place === 'journal' ? Math.floor(random() * 5) : 0 }
    }
    if (roll < 0.65) return { do: 'cancel', who, what }
    if (roll < 0.67) return { do: 'retry-rejected', who, what }
    if (roll < 0.68) return { do: 'look', who, what }
    if (roll < 0.7) return { do: 'enqueue', who, what, as: chance(0.7) ? 'committed' : 'rolled-back' }
    if (roll < 0.72 && takesKeys) return { do: 'count', who, quantity: oneOf([1, 10, 100]) }
    if (roll < 0.74) return { do: 'webhook', who, what, lateMs: oneOf([10, 5000, 10 * MINUTE_MS]) }
    if (roll < 0.76 || (!takesKeys && roll < 0.8)) return { do: 'reconcile', who, slowMs: oneOf([10, 3000, 150_000]) }
    if (roll < 0.78) return { do: 'start', who }
    if (roll < 0.8) return { do: 'resume', who }
    if (roll < 0.85) return { do: 'crash', who, downMs: oneOf([10, 2000, MINUTE_MS]) }
    if (roll < 0.88) return { do: 'sign-in', who, scope: oneOf(['own', 'other', 'none']) }
    if (roll < 0.91) return { do: 'offline', who, ms: oneOf([2000, MINUTE_MS]) }
    if (roll < 0.93) return { do: 'sleep', who, ms: oneOf(sleepsMs) }
    if (roll < 0.96) return { do: 'clock', who, errorMs: oneOf(errorsMs) }
    if (roll < 0.97 && mayWipe) return { do: 'wipe', who }
    return { do: 'bank', isPaid: chance(0.6) }
  }
  const steps: Step[] = []
  const length = 4 + Math.floor(random() * 14)
  for (let count = 0; count < length; count += 1) {
    steps.push(step())
    if (chance(0.6)) steps.push({ do: 'wait', ms: oneOf([0, 15, 100, 500, 3000, 20_000, 40_000, 130_000, 300_000]) })
  }
  return { seed, setting, steps }
}

/** Removes steps for as long as the plan still fails in the same way. */
export async function shrink<P extends { readonly steps: readonly unknown[] }>(
  plan: P,
  isStillFailing: (plan: P) => Promise<boolean>,
): Promise<P> {
  let best = plan
  for (let size = Math.ceil(plan.steps.length / 2); size >= 1; size = size === 1 ? 0 : Math.ceil(size / 2)) {
    for (let at = 0; at < best.steps.length;) {
      const shorter = { ...best, steps: best.steps.toSpliced(at, size) }
      if (await isStillFailing(shorter)) best = shorter
      else at += size
    }
  }
  return best
}

/** The plain fields of a step or an outcome, in one line. */
export function describe(what: object): string {
  return Object.entries(what)
    .filter(([name, value]) => name !== 'operationId' && ['string', 'number', 'boolean'].includes(typeof value))
    .map(([name, value]) => (name === 'do' || name === 'status' ? String(value) : `${name} ${String(value)}`))
    .join(', ')
}
