/** An attempt that a newer write has brought forward does not lengthen the earlier write's backoff. */
import type * as Billonce from 'billonce'
import { status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { hasReleases, loadRelease, PREVIOUS_RELEASE } from '../../../support/releases.ts'
import { forEachSeed } from '../../../support/replay.ts'
import { seeded } from '../../../support/seeded.ts'
import { advanceTime, listAllEntries, settled, virtualTime } from '../../../support/world.ts'
import { call, connectRelease, forValues, queue, range, setUpOrder } from './set-up.ts'

virtualTime()

const MINUTE_MS = 60_000

async function findFirst(billing: Billonce.BillingClient) {
  const entries = await listAllEntries(billing)
  const { attempts, nextAttemptAtMs } = entries.find(({ operationId }) => operationId === 'value-1')!
  return { marks: attempts.map(({ isBroughtForward }) => isBroughtForward), dueAtMs: nextAttemptAtMs ?? 0 }
}

test('marks the attempt, and keeps the due time', async () => {
  const { billing, leaveOpen } = setUpOrder()
  await leaveOpen([1])
  const { dueAtMs } = await findFirst(billing)

  await leaveOpen([2, 3])

  expect(await findFirst(billing)).toEqual({ marks: [undefined, true, true], dueAtMs })
})

test('sets a new due time if the old one has passed', async () => {
  const { billing, leaveOpen } = setUpOrder()
  await leaveOpen([1])
  await advanceTime(MINUTE_MS)

  await leaveOpen([2])

  const waitMs = (await findFirst(billing)).dueAtMs - Date.now()
  expect(waitMs).toBeGreaterThan(200)
  expect(waitMs).toBeLessThanOrEqual(500)
})

test("leaves marked attempts out of the write's next backoff", async () => {
  const { billing, leaveOpen } = setUpOrder()
  await leaveOpen(range(1, 6))
  await advanceTime(MINUTE_MS)

  await leaveOpen([1])

  // The second backoff is between a half and the whole of 3 × 500 ms.
  const waitMs = (await findFirst(billing)).dueAtMs - Date.now()
  expect(waitMs).toBeGreaterThan(700)
  expect(waitMs).toBeLessThanOrEqual(1500)
})

test('follows a Retry-After in the response to a marked attempt', async () => {
  const { billing, faults, leaveOpen } = setUpOrder()
  await leaveOpen([1])
  faults.add(status(503, { ...forValues(1), headers: { 'retry-after': '60' } }))
  const sentAtMs = Date.now()

  await settled(call(billing, 2))

  expect((await findFirst(billing)).dueAtMs).toBeGreaterThanOrEqual(sentAtMs + MINUTE_MS)
})

test('does not mark a first attempt', async () => {
  const { billing, faults, leaveUnsent } = setUpOrder()
  await leaveUnsent([1])
  faults.add(status(502))

  billing.start()
  await settled(call(billing, 2))

  expect((await findFirst(billing)).marks).toEqual([undefined])
})

test('does not mark the retries of a call that joins the attempt', async () => {
  const { billing, faults, leaveOpen } = setUpOrder({ retry: { maxAttempts: 2, baseDelayMs: 10 } })
  await leaveOpen([1])
  faults.add(status(502, { ...forValues(1), afterEffect: true }))
  void call(billing, 2)
  await advanceTime(50)

  await settled(call(billing, 1))

  expect((await findFirst(billing)).marks).toEqual([undefined, undefined, true, undefined, undefined])
})

test.runIf(hasReleases())('the previous release sends a write with marked attempts', { tags: 'full' }, async () => {
  const previous = await loadRelease<typeof Billonce>(PREVIOUS_RELEASE, 'billonce')
  const world = setUpOrder()
  await world.leaveOpen([1, 2])
  await advanceTime(MINUTE_MS)

  const summary = await settled(connectRelease(previous, world).resume())

  expect(summary).toMatchObject({ succeeded: 2, waiting: 0 })
  expect(world.listBilled().toSorted((a, b) => a - b)).toEqual([1, 2])
  expect((await findFirst(world.billing)).marks).toEqual([undefined, true, undefined])
})

// The longest wait of so short a history depends more on chance than on this rule. bench/order.bench.ts measures it.
test(
  'three workers keep their backoffs short in an outage, and while the server sheds load',
  { tags: 'full' },
  async () => {
    await forEachSeed(2, async (seed) => {
      const { anotherClient, billing, faults, ledger, listBilled } = setUpOrder()
      const random = seeded(seed)
      const pick = (count: number): number => Math.floor(random() * count)
      const workers = [anotherClient(), anotherClient(), anotherClient()]
      for (const worker of workers) worker.start()
      let events = 0
      let marked = 0

      const checkBackoffs = async (): Promise<void> => {
        for (const { attempts, attemptsBegun, nextAttemptAtMs } of await listAllEntries(billing)) {
          const ownAttempts = attempts.filter(({ isBroughtForward }) => !isBroughtForward).length
          if (nextAttemptAtMs === null || ownAttempts === attempts.length) continue

          // The entry lists only its latest attempts.
          const maxBackoffMs = 500 * 3 ** (ownAttempts + attemptsBegun - attempts.length - 1)
          expect(nextAttemptAtMs - (attempts.at(-1)?.endedAtMs ?? Infinity)).toBeLessThanOrEqual(maxBackoffMs)
          marked += 1
        }
      }
      const recordFor = async (minutes: number): Promise<void> => {
        for (let step = 1; step <= minutes * 30; step += 1) {
          await queue(workers[pick(3)]!, (events += 1), { customer: `cus_${pick(10)}` })
          await advanceTime(2000)
          if (step % 10 === 0) await checkBackoffs()
        }
      }
      const isOverTwoASecond = (): boolean =>
        ledger.requests.filter(({ atMs, faults: hits }) => atMs > Date.now() - 1000 && hits.length === 0).length > 2

      await recordFor(1)
      faults.add(status(502))
      await recordFor(4)
      faults.clear()
      faults.add(status(502, { when: isOverTwoASecond }))
      await recordFor(2)
      await advanceTime(60 * MINUTE_MS)

      expect(marked).toBeGreaterThan(0)
      expect(listBilled().toSorted((a, b) => a - b)).toEqual(range(1, events))
    })
  },
)
