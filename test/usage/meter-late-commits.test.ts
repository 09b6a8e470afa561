/**
 * A journal may report a write as failed and still commit it later. If the meter then told the caller that nothing was
 * counted, the caller would count again and be billed twice.
 */
import { ClientClosedError, memoryJournal } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { CountFailedError, meter } from 'billonce/meter'
import type { Meter } from 'billonce/meter'
import { createFakeApi } from 'billonce/testing'
import type { FakeApi } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { createJournalError, interceptJournal, startCrashableClient } from '../core/delivery/fault-injection.ts'
import type { Process, StoreCall } from '../core/delivery/fault-injection.ts'
import { fc } from '../support/fast-check.ts'
import { casesOfRun, checksCoverage, shareOf } from '../support/length.ts'
import { advanceTime, flushPending, settled, setUp, virtualTime } from '../support/world.ts'

virtualTime()

type Fault = 'fails' | 'answer lost' | 'late' | 'hangs' | 'hangs and is late'
const FAULTS: readonly Fault[] = ['fails', 'answer lost', 'late', 'hangs', 'hangs and is late']

/** Wraps a journal and injects the faults that the callback picks. A late write commits after `lateMs`. */
function faultyJournal(
  journal: JournalStore,
  lateMs: () => number,
  faultOf: (call: StoreCall) => Fault | undefined,
): JournalStore {
  return interceptJournal(journal, async (call, run) => {
    const fault = faultOf(call)
    if (fault === undefined) return await run()
    if (fault === 'answer lost') await run()
    if (fault === 'late' || fault === 'hangs and is late') setTimeout(() => void run().catch(() => {}), lateMs())
    if (fault === 'hangs' || fault === 'hangs and is late') return await new Promise<never>(() => {})
    throw createJournalError()
  })
}

/** Count n has the quantity 10^n, so digit n of the billed total shows how often it was billed. */
const quantityOf = (number: number): string => String(10n ** BigInt(number))

/** How often each count was billed. */
function billedTimes({ ledger }: FakeApi, counts: number): number[] {
  const sum = ledger.effects.reduce((total, { params }) => total + BigInt(params['quantity'] as string | number), 0n)
  return Array.from({ length: counts }, (_, number) => Number((sum / 10n ** BigInt(number)) % 10n))
}

type Told = 'counted' | 'no' | 'perhaps'

/** Calls `add()` and records each result. A call that has not returned counts as `perhaps`. */
class Counter {
  readonly told: Told[] = []
  /** The longest that a caller waited. */
  longestMs = 0

  async add(to: Meter): Promise<void> {
    const number = this.told.push('perhaps') - 1
    const beganAtMs = Date.now()
    this.told[number] = await to.add(quantityOf(number)).then(
      () => 'counted',
      (error: unknown) => {
        if (error instanceof ClientClosedError) return 'no'
        return error instanceof CountFailedError ? error.counted : expect.fail(String(error))
      },
    )
    this.longestMs = Math.max(this.longestMs, Date.now() - beganAtMs)
  }

  /** Delivers the journal from a new process, and checks that the billed counts match the results of `add()`. */
  async expectBillOf(fakeApi: FakeApi, journal: JournalStore): Promise<void> {
    const last = startCrashableClient({ fakeApi, journal })
    last.billing.start()
    await advanceTime(400_000)
    last.kill()
    const times = billedTimes(fakeApi, this.told.length)
    const right = this.told.map((told, number) =>
      told === 'perhaps' ? Math.min(1, times[number]!) : Number(told === 'counted'),
    )
    expect(times, this.told.join(', ')).toEqual(right)
  }
}

describe.each(FAULTS.flatMap((fault) => casesOfRun([1, 2]).map((times) => ({ fault, times }))))(
  'the journal fault "$fault", $times in a row',
  ({ fault, times }) => {
    test.each(casesOfRun(Array.from({ length: 9 }, (_, index) => index + 1)))(
      'bills exactly the counts that add() confirmed, if the fault starts at journal call %d',
      async (faulty) => {
        const inner = memoryJournal()
        const journal = faultyJournal(
          inner,
          () => 20_000,
          ({ number }) => (number >= faulty && number < faulty + times ? fault : undefined),
        )
        const { billing, fakeApi } = setUp({ journal })
        const exports = meter(billing, 'exports', { flushEveryMs: 3_600_000 })
        const counter = new Counter()

        for (let time = 0; time < 3; time += 1) {
          await settled(Promise.all([counter.add(exports), counter.add(exports)]))
          await settled(counter.add(exports))
          await settled(exports.flush().catch(() => {}))
        }
        await advanceTime(30_000)
        expect(counter.told).not.toContain('perhaps')
        expect(counter.told.at(-1)).toBe('counted')
        await counter.expectBillOf(fakeApi, inner)
      },
    )
  },
)

describe.each([
  { which: 'the first count', earlier: 0, isLast: false },
  { which: 'a later count', earlier: 1, isLast: false },
  // The next count or flush writes the whole sum again, and would hide a count that the journal never took.
  { which: 'the last count', earlier: 1, isLast: true },
])('two different faults at $which of a batch', ({ earlier, isLast }) => {
  const pairs = FAULTS.flatMap((first) => FAULTS.filter((next) => next !== first).map((next) => [first, next] as const))

  test.each(pairs)('bills exactly the confirmed counts after "%s" and then "%s"', async (first, next) => {
    const inner = memoryJournal()
    const faults: Fault[] = []
    const journal = faultyJournal(
      inner,
      () => 100,
      ({ method }) => (method === 'insert' || method === 'replace' ? faults.shift() : undefined),
    )
    const { billing, fakeApi } = setUp({ journal })
    const exports = meter(billing, 'exports', { flushEveryMs: 3_600_000 })
    const counter = new Counter()

    if (earlier > 0) await settled(counter.add(exports))
    faults.push(first, next)
    await settled(counter.add(exports))
    expect(faults).toEqual([])

    if (isLast) {
      await settled(billing.close())
      await advanceTime(3_600_000)
    } else {
      await settled(counter.add(exports))
      await settled(exports.flush())
    }
    expect(counter.told).not.toContain('perhaps')
    await counter.expectBillOf(fakeApi, inner)
  })
})

test.each([
  { which: 'first', earlier: 0 },
  { which: 'second', earlier: 1 },
])(
  'bills two counts once if their commit (the $which of the batch) succeeds but reports failure, and two more writes fail',
  async ({ earlier }) => {
    const inner = memoryJournal()
    const faults: Fault[] = []
    const journal = faultyJournal(
      inner,
      () => 0,
      ({ method }) => (method === 'insert' || method === 'replace' ? faults.shift() : undefined),
    )
    const { billing, fakeApi } = setUp({ journal })
    const exports = meter(billing, 'exports', { flushEveryMs: 3_600_000 })
    const counter = new Counter()

    if (earlier > 0) await settled(counter.add(exports))
    faults.push('answer lost', 'fails', 'fails')
    await settled(Promise.all([counter.add(exports), counter.add(exports)]))
    expect(faults).toEqual([])

    await settled(counter.add(exports))
    await settled(exports.flush())
    await advanceTime(1000)
    expect(billedTimes(fakeApi, earlier + 3)).toEqual(Array.from({ length: earlier + 3 }, () => 1))
    expect(counter.told.slice(earlier)).toEqual(['perhaps', 'perhaps', 'counted'])
  },
)

test('does not bill a failed count if the process is killed and the write commits late', async () => {
  const fakeApi = createFakeApi()
  const inner = memoryJournal()
  const journal = faultyJournal(
    inner,
    () => 100,
    ({ method }) => (method === 'replace' && (replaces += 1) === 1 ? 'late' : undefined),
  )
  let replaces = 0
  const { billing, kill } = startCrashableClient({ fakeApi, journal })
  const exports = meter(billing, 'exports')

  await settled(exports.add(1))
  await expect(settled(exports.add(10))).rejects.toMatchObject({ counted: 'no' })

  kill()
  await advanceTime(200)
  const next = startCrashableClient({ fakeApi, journal: inner })
  next.billing.start()
  await advanceTime(60_000)
  next.kill()
  expect(fakeApi.ledger.effects.map(({ params }) => params['quantity'])).toEqual([1])
})

test('bills a count once if the caller retries it immediately after a failure', async () => {
  const inner = memoryJournal()
  const journal = faultyJournal(
    inner,
    () => 100,
    ({ method, number }) => (method === 'replace' && number === 3 ? 'late' : undefined),
  )
  const { billing, fakeApi } = setUp({ journal })
  const exports = meter(billing, 'exports')

  await settled(exports.add(1))
  const failure = await settled(exports.add(10).catch((error: unknown) => error))
  expect(failure).toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', counted: 'no' })

  await settled(exports.add(10))
  await advanceTime(200)
  await settled(exports.add(3))
  await settled(exports.flush())
  await advanceTime(1000)
  expect(fakeApi.ledger.effects.map(({ params }) => params['quantity'])).toEqual([14])
})

test.each(FAULTS)(
  'throws counted: "perhaps" only for the first count of a journal outage (%s), and then recovers',
  async (fault) => {
    const inner = memoryJournal()
    let isAway = false
    const journal = faultyJournal(
      inner,
      () => 300_000,
      () => (isAway ? fault : undefined),
    )
    const { billing, fakeApi } = setUp({ journal })
    const exports = meter(billing, 'exports', { flushEveryMs: 3_600_000 })
    const counter = new Counter()

    await settled(counter.add(exports))
    isAway = true
    for (let time = 0; time < 3; time += 1) await settled(counter.add(exports))
    expect(counter.told).toEqual(['counted', 'perhaps', 'no', 'no'])
    await expect(settled(exports.flush())).rejects.toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE' })

    isAway = false
    await settled(counter.add(exports))
    expect(counter.told[4]).toBe('counted')

    await settled(exports.flush())
    await advanceTime(1000)
    expect(fakeApi.ledger.effects).toHaveLength(1)

    await counter.expectBillOf(fakeApi, inner)
    expect(counter.longestMs).toBeLessThanOrEqual(60_000)
  },
)

interface Step {
  readonly kind: 'add' | 'add and wait' | 'flush' | 'resume' | 'kill' | 'close' | 'pass'
  readonly meter: number
  readonly ms: number
}

const METERS = 2
const aStep: fc.Arbitrary<Step> = fc.record({
  kind: fc.constantFrom<Step['kind'][]>(
    'add',
    'add',
    'add',
    'add and wait',
    'add and wait',
    'flush',
    'resume',
    'kill',
    'close',
    'pass',
    'pass',
  ),
  meter: fc.nat({ max: METERS - 1 }),
  ms: fc.constantFrom(0, 1, 50, 3000, 12_000, 70_000),
})
const aPlan = fc.record({
  steps: fc.array(aStep, { minLength: 2, maxLength: 24 }),
  /** One per journal call, repeated cyclically. */
  faults: fc.array(fc.option(fc.constantFrom(...FAULTS), { nil: undefined, freq: 3 }), { minLength: 1, maxLength: 40 }),
  lateMs: fc.array(fc.constantFrom(0, 1, 60, 4000, 20_000, 100_000), { minLength: 1, maxLength: 7 }),
})

test('bills what add() reported, under random journal faults, kills and restarts', { tags: 'full' }, async () => {
  const seen = { counted: 0, no: 0, perhaps: 0 }

  await fc.assert(
    fc.asyncProperty(aPlan, async ({ steps, faults, lateMs }) => {
      const fakeApi = createFakeApi()
      const inner = memoryJournal()
      let [calls, late, isCalm] = [0, 0, false]
      const journal = faultyJournal(
        inner,
        () => lateMs[(late += 1) % lateMs.length]!,
        () => (isCalm ? undefined : faults[(calls += 1) % faults.length]),
      )
      const start = (): { process: Process; exports: Meter } => {
        const process = startCrashableClient({ fakeApi, journal })
        return {
          process,
          exports: meter(process.billing, 'exports', { flushEveryMs: 5000, flushAt: 5 }),
        }
      }
      const servers = Array.from({ length: METERS }, start)
      const counter = new Counter()
      for (const { kind, meter: index, ms } of steps) {
        const { process, exports } = servers[index]!
        if (kind === 'add' || kind === 'add and wait') {
          const added = counter.add(exports)
          if (kind === 'add and wait') await settled(added)
        }
        if (kind === 'flush') void exports.flush().catch(() => {})
        if (kind === 'resume') void process.billing.resume().catch(() => {})
        if (kind === 'close') void process.billing.close().catch(() => {})
        if (kind === 'kill') process.kill()
        if (kind === 'kill' || kind === 'close') servers[index] = start()
        if (kind === 'pass') await advanceTime(ms)
        else await flushPending()
      }
      await advanceTime(200_000)
      isCalm = true
      for (const { process } of servers) {
        await settled(process.billing.close())
        process.kill()
      }
      await counter.expectBillOf(fakeApi, inner)
      expect(counter.longestMs).toBeLessThanOrEqual(60_000)
      for (const told of counter.told) seen[told] += 1
    }),
    { numRuns: shareOf(200) },
  )
  // Make sure that the runs produced each result several times.
  if (checksCoverage) expect(Math.min(seen.counted, seen.no, seen.perhaps)).toBeGreaterThan(4)
})
