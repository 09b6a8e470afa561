/** A server's `close()` still sends the writes that would be in flight if none had waited. */
import * as current from 'billonce'
import { delay, stall, status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { hasReleases, loadRelease, PREVIOUS_RELEASE } from '../../../support/releases.ts'
import { forEachSeed } from '../../../support/replay.ts'
import { seeded } from '../../../support/seeded.ts'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { call, connectRelease, failToSignIn, forValues, queue, range, setUpOrder } from './set-up.ts'

virtualTime()

async function measureMs(work: Promise<unknown>): Promise<number> {
  const beganAtMs = Date.now()
  await settled(work)
  return Date.now() - beganAtMs
}

test("bills a script's eight events, and the newest last", async () => {
  const { billing, faults, listBilled, warmUp } = setUpOrder()
  await warmUp()
  faults.add(delay(500, forValues(3)))
  for (const value of range(1, 8)) await queue(billing, value)

  await settled(billing.close())

  expect(listBilled().toSorted((a, b) => a - b)).toEqual(range(1, 8))
  expect(listBilled().at(-1)).toBe(8)
})

test('sends the queued writes whose slots the waiting ones have held', async () => {
  const { billing, faults, listBilled, warmUp } = setUpOrder({ concurrency: 2 })
  await warmUp()
  faults.add(delay(1000))
  await queue(billing, 1)
  await queue(billing, 2)
  for (const value of [3, 4]) await queue(billing, value, { customer: `cus_${value}` })
  await advanceTime(1500)

  await settled(billing.close())

  expect(listBilled()).toHaveLength(4)
})

test('does not work through a backlog that no wait has held up', async () => {
  const { billing, listBilled, warmUp } = setUpOrder({ concurrency: 2 })
  await warmUp()
  for (const value of range(1, 6)) await queue(billing, value, { customer: `cus_${value}` })
  await advanceTime(10)

  await settled(billing.close())

  expect(listBilled()).toEqual([1, 2])
})

test('works through a backlog only for as long as the waits have taken', async () => {
  const { billing, faults, listBilled, warmUp } = setUpOrder({ concurrency: 2 })
  await warmUp()
  faults.add(delay(3000, forValues(2)))
  for (const value of [1, 2]) await queue(billing, value)
  await advanceTime(1000)
  for (const value of range(3, 20)) await queue(billing, value, { customer: `cus_${value}` })
  await advanceTime(50)

  await settled(billing.close())

  expect(listBilled()).toEqual([1, 3, 4, 2])
})

test('works through a backlog for four seconds at most', async () => {
  const { billing, faults, listSent, startRecording } = setUpOrder({ concurrency: 1 })
  faults.add(delay(900))
  for (const value of range(2, 9)) await settled(Promise.all([queue(billing, value), call(billing, 100 + value)]))
  startRecording()
  for (const value of range(11, 20)) await queue(billing, value, { customer: `cus_${value}` })

  await settled(billing.close())

  expect(listSent()).toEqual(range(11, 15))
})

test('takes no time for a write that has waited, and was then not sent', async () => {
  const { billing } = setUpOrder({ credentials: failToSignIn })
  for (const value of [1, 2]) await queue(billing, value)
  await advanceTime(1000)

  expect(await measureMs(billing.close())).toBe(0)
})

test('takes no time if the waits are over, and nothing is queued', async () => {
  const { billing, warmUp } = setUpOrder()
  await warmUp()
  for (const value of [1, 2]) await queue(billing, value)
  await advanceTime(1000)

  expect(await measureMs(billing.close())).toBe(0)
})

test('takes no time for a queue that backs off in an outage', async () => {
  const { billing, faults, warmUp } = setUpOrder()
  await warmUp()
  for (const value of [1, 2]) await queue(billing, value)
  await advanceTime(120_000)
  faults.add(status(503))
  for (const value of range(3, 30)) {
    await queue(billing, value, { customer: `cus_${value}` })
    await advanceTime(1)
  }

  expect(await measureMs(billing.close())).toBe(0)
})

test.each([
  ['background call', queue],
  ['call', call],
])('shortens the wait of a %s to a tenth of its time', async (_name, report) => {
  const { billing, faults, leaveOpen, listBilled, listRequests } = setUpOrder()
  await leaveOpen([1])
  faults.add(stall({ ...forValues(1), afterEffect: false }))
  void report(billing, 2)
  await advanceTime(50)

  const tookMs = await measureMs(billing.close({ withinMs: 2000 }))

  expect(listRequests()).toEqual([
    [1, 0],
    [2, 250],
  ])
  expect(listBilled()).toEqual([2])
  expect(tookMs).toBe(2000)
})

test('ends a wait for several slow writes after three seconds', async () => {
  const { billing, faults, leaveOpen, listRequests } = setUpOrder()
  await leaveOpen([1, 2, 3])
  faults.add(delay(2000))
  await queue(billing, 4)

  await settled(billing.close())

  expect(listRequests()).toEqual([
    [1, 0],
    [2, 2000],
    [4, 3000],
  ])
})

test('keeps its time limit if the credentials of a write that has waited hang', async () => {
  let isHanging = false
  const { billing, listBilled, warmUp } = setUpOrder({
    credentials: ({ scope }) => (isHanging ? new Promise(() => {}) : { scope, headers: {} }),
  })
  await warmUp()
  for (const value of [1, 2]) await queue(billing, value)
  await advanceTime(10)
  isHanging = true

  expect(await measureMs(billing.close({ withinMs: 1000 }))).toBe(1000)
  expect(listBilled()).toEqual([1])
})

test('with withinMs: 0, leaves the waiting write to the next process', async () => {
  const { anotherClient, billing, listBilled, listSent, warmUp } = setUpOrder()
  await warmUp()
  for (const value of [1, 2]) await queue(billing, value)
  await advanceTime(10)

  expect(await measureMs(billing.close({ withinMs: 0 }))).toBe(0)
  await advanceTime(60_000)
  expect(listSent()).toEqual([1])

  await settled(anotherClient().resume())
  expect(listBilled()).toEqual([1, 2])
})

test.runIf(hasReleases())('leaves no event that the previous release sends', { tags: 'full' }, async () => {
  const previous = await loadRelease<typeof current>(PREVIOUS_RELEASE, 'billonce')

  await forEachSeed(100, async (seed) => {
    const random = seeded(seed)
    const pick = <T>(...choices: T[]): T => choices[Math.floor(random() * choices.length)]!
    const script = {
      events: pick(2, 3, 8, 8, 20, 40),
      customers: pick(1, 1, 2, 4, 10),
      isSortedByCustomer: pick(true, false),
      gapMs: pick(0, 1, 5, 30, 100, 300),
      pauseMs: pick(0, 1, 20, 100, 500, 2000),
      latencyMs: pick(20, 100, 400, 1500),
      isStarted: pick(true, false),
      isWarm: pick(true, false),
    }
    const { events, customers, gapMs, pauseMs } = script

    const run = async (release: typeof current): Promise<number[]> => {
      const world = setUpOrder()
      const billing = connectRelease(release, world)
      world.faults.add(delay(script.latencyMs))
      if (script.isStarted) billing.start()
      await advanceTime(3000)
      if (script.isWarm) await world.warmUp(billing)

      for (let index = 0; index < events; index += 1) {
        const customer = script.isSortedByCustomer ? Math.floor((index * customers) / events) : index % customers
        await queue(billing, index + 1, { customer: `cus_${customer}` })
        if (gapMs > 0) await advanceTime(gapMs)
      }
      if (pauseMs > 0) await advanceTime(pauseMs)

      await settled(billing.close())
      return world.listBilled()
    }

    const billedBefore = await run(previous)
    expect(await run(current), JSON.stringify(script)).toEqual(expect.arrayContaining(billedBefore))
  })
})
