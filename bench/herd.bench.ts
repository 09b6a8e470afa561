/**
 * Simulates the thundering herd after a one-minute server outage. Compares billonce's real throttling and backoff
 * rules with common retry policies. The simulation is seeded, and an operation is abandoned only if its policy gives
 * up.
 *
 * - A: 10,000 clients start one operation each at t = 0. The server handles 500 per second, and a rejection costs a
 * tenth of a success.
 * - B: 10,000 clients start 1,000 operations per second in total. The server handles 1,500 per second.
 * - C: like B, but the server queues ten seconds of work. Clients time out after five, and the server still does the
 * work.
 */
import assert from 'node:assert/strict'
import { backgroundDelayMs, backoffMs } from '../src/core/delivery/retry-schedule.ts'
import { Throttle } from '../src/core/delivery/throttle.ts'
import type { Lane } from '../src/core/delivery/failure-kinds.ts'
import type { ThrottlePolicy } from '../src/core/delivery/throttle.ts'
import type { Attempt } from '../src/core/model/entry/entry.ts'
import { readOptions } from '../src/core/client/options.ts'
import { progress, report } from './report.ts'
import { sized } from './size.ts'

const CLIENTS = sized(10_000, 200)
const DOWN_MS = 60_000
const LATENCY_MS = 50
const TIMEOUT_MS = 5000
const SEEDS = sized([1, 2, 3], [1])

interface Scenario {
  readonly name: 'A' | 'B' | 'C'
  readonly capacity: number
  /** Operations per second across all clients. 0 means one per client at t = 0. */
  readonly perSecond: number
  readonly queues: boolean
  readonly lastsMs: number
}

const SCENARIOS: readonly Scenario[] = [
  { name: 'A', capacity: CLIENTS / 20, perSecond: 0, queues: false, lastsMs: 300_000 },
  { name: 'B', capacity: 0.15 * CLIENTS, perSecond: CLIENTS / 10, queues: false, lastsMs: 480_000 },
  { name: 'C', capacity: 0.15 * CLIENTS, perSecond: CLIENTS / 10, queues: true, lastsMs: 480_000 },
]

interface Operation {
  readonly bornAtMs: number
  attempts: number
}

interface Client {
  /** Called when the client has a new operation. */
  born(operation: Operation): void
}

interface World {
  now(): number
  readonly random: () => number
  at(ms: number, action: () => void): void
  /** Makes one attempt, and calls back with the result that the client sees. */
  send(operation: Operation, ended: (isAnswered: boolean, status: number | undefined) => void): void
  giveUp(operation: Operation): void
}

type Policy = (world: World) => Client

interface Measured {
  readonly peak: number
  readonly good: number
  readonly drainS: number
  readonly perOperation: number
  /** The share of operations started during the outage that were abandoned. */
  readonly lost: number
  readonly inOutage: number
  /** Requests in each second after the outage, relative to capacity. */
  readonly load: readonly number[]
}

/** A binary heap of scheduled actions, ordered by time and then by insertion. */
class Agenda {
  nowMs = 0
  #number = 0
  readonly #heap: { readonly atMs: number; readonly number: number; readonly action: () => void }[] = []

  at(atMs: number, action: () => void): void {
    const heap = this.#heap
    const item = { atMs, number: (this.#number += 1), action }
    let index = heap.length
    heap.push(item)
    while (index > 0) {
      const above = (index - 1) >> 1
      const parent = heap[above]
      if (!parent || parent.atMs < atMs || (parent.atMs === atMs && parent.number < item.number)) break
      heap[index] = parent
      index = above
    }
    heap[index] = item
  }

  /** @returns whether an action was due before the end */
  step(endMs: number): boolean {
    const heap = this.#heap
    const [first] = heap
    if (!first || first.atMs >= endMs) return false
    const last = heap.pop()
    if (last && last !== first) {
      let index = 0
      for (;;) {
        let below = 2 * index + 1
        let child = heap[below]
        const other = heap[below + 1]
        if (!child) break
        if (other && isBefore(other, child)) {
          below += 1
          child = other
        }
        if (!isBefore(child, last)) break
        heap[index] = child
        index = below
      }
      heap[index] = last
    }
    this.nowMs = first.atMs
    first.action()
    return true
  }
}

interface Timed {
  readonly atMs: number
  readonly number: number
}

function isBefore(a: Timed, b: Timed): boolean {
  return a.atMs < b.atMs || (a.atMs === b.atMs && a.number < b.number)
}

/** Mulberry32: a small seeded PRNG that is uniform enough for jitter. */
function createRandom(seed: number): () => number {
  let state = seed
  return () => {
    state = (state + 0x6d2b79f5) | 0
    let mixed = Math.imul(state ^ (state >>> 15), 1 | state)
    mixed = (mixed + Math.imul(mixed ^ (mixed >>> 7), 61 | mixed)) ^ mixed
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32
  }
}

function simulate(scenario: Scenario, policy: Policy, seed: number): Measured {
  const { capacity, perSecond, queues, lastsMs } = scenario
  const agenda = new Agenda()
  const random = createRandom(seed)
  const arrivals: number[] = []
  let requests = 0
  let inOutage = 0
  let served = 0
  let servedInFirstMinute = 0
  let lost = 0
  let lastOfOutageMs = 0
  let openOfOutage = 0
  /** The token bucket of a server that sheds load. It holds at most 100 ms of capacity. */
  let credit = capacity / 10
  let creditAtMs = DOWN_MS
  /** When a queueing server will have drained its queue. */
  let idleAtMs = DOWN_MS

  const isOfOutage = (operation: Operation): boolean => operation.bornAtMs < DOWN_MS
  const answered = (operation: Operation): void => {
    served += 1
    if (agenda.nowMs < 2 * DOWN_MS) servedInFirstMinute += 1
    if (isOfOutage(operation)) {
      openOfOutage -= 1
      lastOfOutageMs = agenda.nowMs
    }
  }
  /** When the response arrives. `undefined` if the server rejects the request or is down. */
  const replyAtMs = (): number | undefined => {
    const now = agenda.nowMs
    if (now < DOWN_MS) return undefined
    if (queues) {
      if (idleAtMs - now > 10_000) {
        idleAtMs += 100 / capacity
        return undefined
      }
      idleAtMs = Math.max(idleAtMs, now) + 1000 / capacity
      return idleAtMs + LATENCY_MS
    }
    credit = Math.min(capacity / 10, credit + ((now - creditAtMs) * capacity) / 1000)
    creditAtMs = now
    if (credit < 1) {
      credit -= 0.1
      return undefined
    }
    credit -= 1
    return now + LATENCY_MS
  }
  const world: World = {
    now: () => agenda.nowMs,
    random,
    at: (ms, action) => agenda.at(Math.max(ms, agenda.nowMs), action),
    send(operation, ended) {
      const now = agenda.nowMs
      requests += 1
      if (now < DOWN_MS) inOutage += 1
      else {
        const second = Math.floor((now - DOWN_MS) / 1000)
        arrivals[second] = (arrivals[second] ?? 0) + 1
      }
      operation.attempts += 1
      const repliedAtMs = replyAtMs()
      const isInTime = repliedAtMs !== undefined && repliedAtMs - now <= TIMEOUT_MS
      const endAtMs = isInTime ? repliedAtMs : now + (repliedAtMs === undefined ? LATENCY_MS : TIMEOUT_MS)
      agenda.at(endAtMs, () => {
        if (isInTime) answered(operation)
        ended(isInTime, repliedAtMs === undefined ? 503 : undefined)
      })
    },
    giveUp(operation) {
      if (!isOfOutage(operation)) return
      lost += 1
      openOfOutage -= 1
    },
  }

  let born = 0
  let ofOutage = 0
  const clients = Array.from({ length: CLIENTS }, () => policy(world))
  const bear = (client: Client): void => {
    born += 1
    const operation: Operation = {
      bornAtMs: agenda.nowMs,
      attempts: 0,
    }
    if (isOfOutage(operation)) {
      openOfOutage += 1
      ofOutage += 1
    }
    client.born(operation)
  }
  const bearSteadily = (client: Client): void => {
    // Operations arrive at random, at the scenario's total rate.
    const pauseMs = -Math.log(1 - random()) * ((CLIENTS / perSecond) * 1000)
    agenda.at(agenda.nowMs + pauseMs, () => {
      bear(client)
      bearSteadily(client)
    })
  }
  for (const client of clients) {
    if (perSecond === 0) agenda.at(0, () => bear(client))
    else bearSteadily(client)
  }
  while (agenda.step(lastsMs)) {
    // In step with the scenario alone.
    if (perSecond === 0 && openOfOutage === 0) break
  }
  const load = Array.from(arrivals, (count) => (count ?? 0) / capacity)
  return {
    peak: Math.max(0, ...load),
    good: servedInFirstMinute / (capacity * 60),
    drainS: openOfOutage === 0 ? (lastOfOutageMs - DOWN_MS) / 1000 : Infinity,
    perOperation: requests / Math.max(1, perSecond === 0 ? born : served),
    lost: lost / ofOutage,
    inOutage,
    load,
  }
}

/** Retries each operation independently after a delay, up to `maxAttempts` attempts. */
function perOperation(nextMs: (attempt: number, random: () => number) => number, maxAttempts = Infinity): Policy {
  return (world) => ({
    born(operation) {
      const attempt = (): void =>
        world.send(operation, (isAnswered) => {
          if (isAnswered) return
          if (operation.attempts >= maxAttempts) world.giveUp(operation)
          else world.at(world.now() + nextMs(operation.attempts, world.random), attempt)
        })
      attempt()
    },
  })
}

/** Models core/scheduler/background/, with the real throttle and each entry's backoff. */
function createPacedPolicy(policy: ThrottlePolicy): Policy {
  return (world) => {
    const now = (): number => world.now()
    const throttle = new Throttle(policy, { nowMs: now, monotonicMs: now, random: world.random })
    const due: Record<Lane, { readonly operation: Operation; readonly attempts: Attempt[] }[]> = {
      first: [],
      retry: [],
    }
    let lastLane: Lane = 'first'
    let timerAtMs = 0

    const send = (lane: Lane): void => {
      const item = lane === 'first' && throttle.isSlow(lane) ? due.first.pop()! : due[lane].shift()!
      const { operation, attempts } = item
      const beganAtMs = now()
      lastLane = lane
      throttle.begin(lane)
      world.send(operation, (isAnswered, status) => {
        if (isAnswered) throttle.recordSuccess(beganAtMs)
        else {
          const attempt = { number: attempts.length + 1, beganAtMs, ...(status ? { status } : { why: 'timeout' }) }
          throttle.recordFailure(attempt, attempts.at(-1))
          attempts.push(attempt)
          const entry = { attempts, namedAtMs: operation.bornAtMs }
          const ms = backgroundDelayMs(entry, now(), throttle, defaults.baseDelayMs, world.random)
          world.at(now() + ms, () => {
            due.retry.push(item)
            poll()
          })
        }
        throttle.end(lane)
        poll()
      })
    }
    const getWaitMs = (lane: Lane): number => (due[lane].length > 0 ? throttle.getWaitMs(lane) : Infinity)
    const poll = (): void => {
      const [firstMs, retryMs] = [getWaitMs('first'), getWaitMs('retry')]
      const atMs = now() + Math.ceil(Math.min(firstMs, retryMs))
      if (atMs === now()) {
        send(firstMs > 0 || (retryMs === 0 && lastLane === 'first') ? 'retry' : 'first')
        poll()
      } else if (atMs < Infinity && atMs !== timerAtMs) world.at((timerAtMs = atMs), poll)
    }
    return {
      born(operation) {
        due.first.push({ operation, attempts: [] })
        poll()
      },
    }
  }
}

const fullJitter = (attempt: number, random: () => number): number => backoffMs(attempt, 1000, 30_000, random)

/** The client's defaults, from options.ts. */
const { throttle: shipped, policy: defaults } = readOptions({ baseUrl: 'https://api.example.com', scope: 'bench' })

const OURS = 'billonce, as shipped'
const POLICIES: readonly { readonly name: string; readonly policy: Policy }[] = [
  { name: OURS, policy: createPacedPolicy(shipped) },
  {
    name: `billonce, base ${shipped.baseMs / 2} ms`,
    policy: createPacedPolicy({ ...shipped, baseMs: shipped.baseMs / 2 }),
  },
  { name: 'full jitter for each operation', policy: perOperation(fullJitter) },
  {
    name: 'no jitter',
    policy: perOperation((attempt) => Math.min(30_000, 1000 * 2 ** (attempt - 1))),
  },
  {
    // The default of payment providers' SDKs: 0.5 s, doubling up to 2 s, with 25 % jitter.
    name: 'two retries, then given up',
    policy: perOperation((attempt, random) => Math.min(2000, 500 * 2 ** (attempt - 1)) * (0.75 + random() / 4), 3),
  },
]

/** The worst result across all seeds. */
const worst = (runs: readonly Measured[], name: Exclude<keyof Measured, 'load'>): number => {
  const values = runs.map((run) => run[name])
  return name === 'good' ? Math.min(...values) : Math.max(...values)
}

const results = POLICIES.map(({ name, policy }) => ({
  name,
  scenarios: SCENARIOS.map((scenario) => ({
    scenario: scenario.name,
    seeds: SEEDS.map((seed) => {
      progress(`${name}: ${scenario.name}, seed ${seed}`)
      return simulate(scenario, policy, seed)
    }),
  })),
}))
progress()

const never = (seconds: number): string => (Number.isFinite(seconds) ? `${seconds.toFixed(0)} s` : 'never')
const percent = (part: number): string => `${(100 * part).toFixed(part > 0 && part < 0.1 ? 1 : 0)} %`
const ofOurs = (scenario: Scenario['name'], name: Exclude<keyof Measured, 'load'>): number =>
  worst(results[0]?.scenarios.find((result) => result.scenario === scenario)?.seeds ?? [], name)

for (const { name } of SCENARIOS)
  assert.ok(Number.isFinite(ofOurs(name, 'drainS')), `${name}: operations of the outage are still open`)
report({
  name: 'herd',
  tables: SCENARIOS.map(({ name: scenario, lastsMs }) => ({
    title: `${scenario}: the worst of ${SEEDS.length} seeds; peak and good as ratios to capacity; "never": not within ${(lastsMs - DOWN_MS) / 1000} s`,
    head: ['policy', 'peak', 'good', 'drained', 'requests/op', 'in the outage', 'lost'],
    rows: results.map(({ name, scenarios }) => {
      const seeds = scenarios.find((result) => result.scenario === scenario)?.seeds ?? []
      return [
        name,
        worst(seeds, 'peak'),
        worst(seeds, 'good'),
        worst(seeds, 'lost') > 0.5 ? '-' : never(worst(seeds, 'drainS')),
        worst(seeds, 'perOperation'),
        worst(seeds, 'inOutage'),
        percent(worst(seeds, 'lost')),
      ]
    }),
  })),
  summary: [
    { name: 'A: peak after the outage / capacity', measured: ofOurs('A', 'peak') },
    { name: 'B: peak after the outage / capacity', measured: ofOurs('B', 'peak') },
    { name: 'C: peak after the outage / capacity', measured: ofOurs('C', 'peak') },
    { name: 'B: served in the first minute / capacity', measured: ofOurs('B', 'good') },
    { name: 'C: served in the first minute / capacity', measured: ofOurs('C', 'good') },
    { name: 'B: drained after, s', measured: ofOurs('B', 'drainS') },
    { name: 'C: drained after, s', measured: ofOurs('C', 'drainS') },
    { name: 'B: requests for each operation', measured: ofOurs('B', 'perOperation') },
    {
      name: 'lost',
      measured: Math.max(ofOurs('A', 'lost'), ofOurs('B', 'lost'), ofOurs('C', 'lost')),
    },
  ],
  details: { shipped, results },
})
