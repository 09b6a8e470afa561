/**
 * A property test with random network faults, crashes, journal failures, aborts, cancellations and concurrent calls.
 * Each operation must take effect once (never, if declined or canceled), always use the same key and body, and never
 * report an outcome that is untrue at the server.
 */
import { memoryJournal, standard } from 'billonce'
import type { BillingClient, Outcome, Queued } from 'billonce'
import {
  createFakeApi,
  cutBody,
  delay,
  interceptionPage,
  loseRequest,
  loseResponse,
  redirect,
  resetAfter,
  resetBefore,
  slowConflict,
  stall,
  status,
} from 'billonce/testing'
import type { FakeApi, Fault, FaultTarget } from 'billonce/testing'
import { expect, test } from 'vitest'
import { fc } from '../../support/fast-check.ts'
import { isFull, shareOf } from '../../support/length.ts'
import {
  createJournalError,
  interceptJournal,
  MAX_LEASE_MS,
  startCrashableClient,
} from '../delivery/fault-injection.ts'
import type { Process } from '../delivery/fault-injection.ts'
import { advanceTime, coffee, flushPending, FINAL_DECLINES, settled, virtualTime } from '../../support/world.ts'

virtualTime()

const FAULTS: Readonly<Record<string, (target: FaultTarget) => Fault>> = {
  'lose the request': loseRequest,
  'reset before': resetBefore,
  'lose the response': loseResponse,
  'reset after': resetAfter,
  'cut by length': cutBody,
  'cut in chunks': (target) => cutBody({ ...target, framing: 'chunked' }),
  503: (target) => status(503, target),
  '502 after the effect': (target) => status(502, { ...target, afterEffect: true }),
  '504 with a wait': (target) => status(504, { ...target, headers: { 'Retry-After': '3' }, afterEffect: true }),
  429: (target) => status(429, { ...target, headers: { 'Retry-After': '2' } }),
  401: (target) => status(401, target),
  404: (target) => status(404, target),
  'a gateway’s 400': (target) => status(400, target),
  'a validator’s 400': (target) => status(400, { ...target, body: { error: { code: 'later', message: 'no' } } }),
  'a login page': interceptionPage,
  'a redirect': (target) => redirect('https://elsewhere.test/', target),
  'in progress': (target) => slowConflict({ ...target, attempts: 2 }),
  'slow work': (target) => delay(12_000, target),
  silence: (target) => stall(target),
}

interface Step {
  readonly kind:
    | 'call'
    | 'call twice'
    | 'background'
    | 'abort'
    | 'resume'
    | 'start'
    | 'kill'
    | 'close'
    | 'cancel'
    | 'pass'
  readonly client: number
  readonly operation: number
  readonly ms: number
}

interface Plan {
  /** For each operation, the faults of its first requests. */
  readonly faults: readonly (readonly (string | undefined)[])[]
  readonly isDeclined: readonly boolean[]
  readonly steps: readonly Step[]
  /** Which of every 100 journal calls fail, and whether before or after they take effect. */
  readonly failures: readonly { readonly at: number; readonly side: 'before' | 'after' }[]
  /** The duration of a journal call, in milliseconds. */
  readonly journalMs: number
  /** The server's processing time in milliseconds, during which a process may crash. */
  readonly workMs: number
}

const OPERATIONS = 3
const CLIENTS = 3

const aFault = fc.option(fc.constantFrom(...Object.keys(FAULTS)), { nil: undefined, freq: 3 })
const aStep: fc.Arbitrary<Step> = fc.record({
  kind: fc.constantFrom<Step['kind'][]>(
    ...([
      'call',
      'call',
      'call',
      'call twice',
      'background',
      'abort',
      'resume',
      'start',
      'kill',
      'close',
      'cancel',
      'pass',
    ] as const),
  ),
  client: fc.nat({ max: CLIENTS - 1 }),
  operation: fc.nat({ max: OPERATIONS - 1 }),
  ms: fc.constantFrom(0, 0, 1, 20, 400, 3000, 40_000, 200_000),
})
const aPlan: fc.Arbitrary<Plan> = fc.record({
  faults: fc.array(fc.array(aFault, { maxLength: 8 }), { minLength: OPERATIONS, maxLength: OPERATIONS }),
  isDeclined: fc.array(fc.boolean(), { minLength: OPERATIONS, maxLength: OPERATIONS }),
  steps: fc.array(aStep, { minLength: 1, maxLength: 14 }),
  failures: fc.array(fc.record({ at: fc.nat({ max: 99 }), side: fc.constantFrom('before', 'after') }), {
    maxLength: 4,
  }),
  journalMs: fc.constantFrom(0, 0, 1, 5),
  workMs: fc.constantFrom(0, 500),
})

test(
  'an operation takes effect exactly once, or never if it was declined or canceled',
  { timeout: 300_000 },
  async () => {
    await fc.assert(fc.asyncProperty(aPlan, holds), {
      numRuns: Number(process.env['BILLONCE_TEST_HISTORIES'] ?? (isFull ? shareOf(400) : 10)),
    })
  },
)

async function holds(plan: Plan): Promise<void> {
  const fakeApi = createFakeApi({ faults: plan.faults.flatMap(faultsOf), latencyMs: plan.workMs })
  const inner = memoryJournal()
  let isCalm = false
  let calls = 0
  const journal = interceptJournal(inner, async (_call, run) => {
    const failure = isCalm ? undefined : plan.failures.find(({ at }) => at === calls % 100)
    calls += 1
    if (plan.journalMs > 0) await new Promise((resolve) => setTimeout(resolve, plan.journalMs))
    if (failure?.side === 'before') throw createJournalError()
    const result = await run()
    if (failure) throw createJournalError()
    return result
  })
  const newProcess = (): Process => startCrashableClient({ fakeApi, journal }, { dialect: standard(FINAL_DECLINES) })
  const processes = Array.from({ length: CLIENTS }, newProcess)
  /** Promises that must settle, each with the process that created it. */
  const given: { readonly process: Process; readonly promise: Promise<unknown> }[] = []
  /** Failed checks of outcomes, including those from processes that crashed later. */
  const wrong: unknown[] = []
  const watch = (process: Process, promise: Promise<unknown>): void => {
    // The timers of a crashed process keep running here, so its results are ignored.
    const note = (error: unknown): unknown => process.isDead() || wrong.push(error)
    given.push({ process, promise: promise.catch(note) })
  }

  const call = (process: Process, operation: number, more: object = {}): void => {
    const promise = process.billing.charge(paramsOf(plan, operation), { operationId: `order-${operation}`, ...more })
    watch(
      process,
      promise.then((outcome) => isTrue(fakeApi, plan, operation, outcome), isKnownError),
    )
  }
  for (const { kind, client, operation, ms } of plan.steps) {
    const process = processes[client]!
    if (kind === 'call' || kind === 'call twice') call(process, operation)
    if (kind === 'call twice') call(process, operation)
    if (kind === 'background') call(process, operation, { background: true })
    if (kind === 'abort') {
      const controller = new AbortController()
      call(process, operation, { signal: controller.signal })
      setTimeout(() => controller.abort(), ms)
    }
    if (kind === 'resume') watch(process, process.billing.resume().catch(isKnownError))
    if (kind === 'start') process.billing.start()
    if (kind === 'cancel') {
      const canceled = process.billing.cancel({ kind: 'charge', operationId: `order-${operation}` })
      watch(
        process,
        canceled.then((outcome) => isTrue(fakeApi, plan, operation, outcome), isKnownError),
      )
    }
    if (kind === 'kill') {
      process.kill()
      processes[client] = newProcess()
    }
    if (kind === 'close') {
      watch(process, process.billing.close())
      processes[client] = newProcess()
    }
    if (kind === 'pass') await advanceTime(ms)
    else await flushPending()
  }
  // Long enough for every deadline, lease and attempt of the surviving processes.
  await advanceTime(400_000)
  isCalm = true
  const living = given.filter(({ process }) => !process.isDead()).map(({ promise }) => promise)
  await settled(Promise.all(living))
  if (wrong.length > 0) throw wrong[0]
  for (const process of processes) {
    await settled(process.billing.close())
    process.kill()
  }

  fakeApi.faults.clear()
  const last = newProcess()
  await advanceTime(MAX_LEASE_MS)
  for (let round = 0; round < 5; round += 1) {
    if ((await settled(last.billing.resume())).waiting === 0) break
    await advanceTime(MAX_LEASE_MS)
  }
  for (let operation = 0; operation < OPERATIONS; operation += 1) await endsWell(fakeApi, plan, last.billing, operation)
  expect(fakeApi.ledger.duplicates()).toEqual([])
  expect(fakeApi.ledger.summary().keysWithOtherBytes).toBe(0)
  const { entries } = await inner.list({}, 100)
  expect(new Set(entries.map((entry) => entry.operationId)).size).toBe(entries.length)
  await settled(last.billing.close())
}

/** Calls the operation once more from a fault-free client, and checks the final result. */
async function endsWell(fakeApi: FakeApi, plan: Plan, billing: BillingClient, operation: number): Promise<void> {
  const outcome = await settled(billing.charge(paramsOf(plan, operation), { operationId: `order-${operation}` }))
  const requests = requestsOf(fakeApi, operation)
  expect(new Set(requests.map((request) => request.key)).size, 'one key').toBeLessThanOrEqual(1)
  expect(new Set(requests.map((request) => request.body)).size, 'one body').toBeLessThanOrEqual(1)
  const effects = effectsOf(fakeApi, operation)
  const isDeclined = plan.isDeclined[operation] === true
  if (outcome.status === 'canceled' || outcome.status === 'rejected' || hasEndedWithError(outcome))
    expect(effects).toBe(0)
  else {
    expect(outcome.status).toBe('succeeded')
    expect(effects).toBe(1)
  }
  if (isDeclined) expect(effects).toBe(0)
}

/** Checks an outcome against the server's ledger, at the moment it is returned. */
function isTrue(fakeApi: FakeApi, plan: Plan, operation: number, outcome: Outcome | Queued): void {
  const effects = effectsOf(fakeApi, operation)
  switch (outcome.status) {
    case 'succeeded':
      expect(effects).toBe(1)
      expect(plan.isDeclined[operation]).toBe(false)
      return
    case 'rejected':
    case 'canceled':
    case 'deferred':
      expect(effects, outcome.status).toBe(0)
      return
    case 'unknown':
      // No other injected fault can stop delivery permanently.
      if (hasEndedWithError(outcome)) expect(effects).toBe(0)
      else expect(outcome).toMatchObject({ delivery: 'continues' })
      return
    default:
      return
  }
}

/** A route can also send the validator's 400 after it has charged, so that error leaves the charge to a person. */
function hasEndedWithError(outcome: Outcome): boolean {
  return outcome.status === 'unknown' && outcome.delivery === 'ended' && outcome.code === 'later'
}

function isKnownError(error: unknown): void {
  const code = error instanceof Error && 'code' in error ? error.code : String(error)
  expect(['ERR_JOURNAL_UNAVAILABLE', 'ERR_CLIENT_CLOSED', 'ERR_DELIVERY_ABORTED', 'ERR_NOT_CANCELABLE']).toContain(code)
}

/** The faults for one operation's requests, whichever process sends them. */
function faultsOf(names: readonly (string | undefined)[], operation: number): Fault[] {
  return names.flatMap((name, index) => {
    const make = name === undefined ? undefined : FAULTS[name]
    return make ? [make({ attempt: index + 1, when: (request) => request.body.includes(markOf(operation)) })] : []
  })
}

const markOf = (operation: number): string => `"cus_${operation}"`

function paramsOf(plan: Plan, operation: number): typeof coffee {
  const paymentMethod = plan.isDeclined[operation] ? 'pm_declined' : 'pm_card'
  return { ...coffee, customer: `cus_${operation}`, paymentMethod } as unknown as typeof coffee
}

const requestsOf = (fakeApi: FakeApi, operation: number): typeof fakeApi.ledger.requests =>
  fakeApi.ledger.requests.filter((request) => request.body.includes(markOf(operation)))

const effectsOf = (fakeApi: FakeApi, operation: number): number =>
  fakeApi.ledger.effects.filter((effect) => effect.params['customer'] === `cus_${operation}`).length
