/** What the newest write of a group waits for, and for how long. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { memoryJournal } from 'billonce'
import { delay, stall, status } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { advanceTime, SCOPE, settled, virtualTime } from '../../../support/world.ts'
import { createJournalError, interceptJournal } from '../fault-injection.ts'
import { call, forValues, queue, range, setUpOrder, sleep } from './set-up.ts'
import type { Report } from './set-up.ts'

virtualTime()

const hang = (...values: number[]) => stall({ ...forValues(...values), afterEffect: false })

describe('the earlier writes', () => {
  test('get an attempt each, oldest first, in spite of their backoff', async () => {
    const { billing, leaveOpen, listBilled, listRequests } = setUpOrder()
    await leaveOpen([1, 2, 3])

    const outcome = await settled(call(billing, 4))

    expect(outcome.status).toBe('succeeded')
    expect(listRequests()).toEqual([
      [1, 0],
      [2, 100],
      [3, 200],
      [4, 300],
    ])
    expect(listBilled()).toEqual([1, 2, 3, 4])
  })

  test('are awaited if they are in flight, and not sent again', async () => {
    const { billing, faults, listRequests, warmUp } = setUpOrder()
    await warmUp()
    faults.add(delay(700, forValues(1)))

    await queue(billing, 1)
    await advanceTime(10)
    await queue(billing, 2)
    await advanceTime(60_000)

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 700],
    ])
  })

  test('do not wait for each other', async () => {
    const { billing, leaveOpen, listSent } = setUpOrder()
    await leaveOpen([1, 2, 3])

    await settled(call(billing, 2))

    expect(listSent()).toEqual([2])
  })

  test('are sent until one fails', async () => {
    const { billing, faults, leaveOpen, listRequests } = setUpOrder()
    await leaveOpen([1, 2, 3])
    faults.add(status(500, forValues(2)))

    await settled(call(billing, 4))

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 100],
      [4, 100],
    ])
  })

  test('are still sent after one that the server rejects', async () => {
    const { billing, faults, leaveUnsent, listSent } = setUpOrder()
    await leaveUnsent([1, 2, 3])
    faults.add(status(400, { ...forValues(1), body: { error: { code: 'parameter_invalid' } } }))
    billing.start()

    await settled(call(billing, 4))

    expect(listSent()).toEqual([1, 2, 3, 4])
  })

  test('are not sent after a response that is not understood, which could stop them all', async () => {
    const { billing, faults, leaveOpen, listSent } = setUpOrder()
    await leaveOpen([1, 2, 3])
    faults.add(status(200, { body: { message: 'Maintenance' } }))

    await settled(call(billing, 4))

    expect(listSent()).toEqual([1, 4])
  })

  test('are not sent after such a response to one that was in flight', async () => {
    const { billing, faults, leaveOpen, listSent } = setUpOrder()
    await leaveOpen([1, 2, 3])
    faults.add(status(200, { body: { message: 'Maintenance' }, afterEffect: true }))

    await settled(Promise.all([call(billing, 1), sleep(50).then(() => call(billing, 4))]))

    expect(listSent()).toEqual([1, 4])
  })

  test('do not wait for a newer one, also if the client has not seen them before', async () => {
    const { billing, leaveOpen, leaveUnsent, listSent } = setUpOrder()
    await leaveUnsent([1])
    await leaveOpen([2])

    await settled(call(billing, 1))

    expect(listSent()).toEqual([1])
  })

  test('keep their Retry-After, and the newest does not wait for it', async () => {
    const { billing, faults, leaveOpen, listRequests } = setUpOrder()
    faults.add(status(503, { headers: { 'retry-after': '2' }, times: 1 }))
    await leaveOpen([1, 2])

    await settled(call(billing, 3))

    expect(listRequests()).toEqual([[3, 0]])
  })

  test('are skipped if another process has delivered them', async () => {
    const { anotherClient, billing, leaveOpen, listRequests, startRecording } = setUpOrder()
    await leaveOpen([1, 2])
    await settled(call(anotherClient(), 1))
    startRecording()

    await settled(call(billing, 3))

    expect(listRequests()).toEqual([
      [2, 0],
      [3, 100],
    ])
  })

  test('are left to another process that has them in flight', async () => {
    const { anotherClient, billing, faults, leaveOpen, listRequests } = setUpOrder()
    await leaveOpen([1])
    faults.add(delay(2000, forValues(1)))
    void call(anotherClient(), 1)
    await advanceTime(10)

    await settled(call(billing, 2))

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 10],
    ])
  })

  test('do not fail the newest if the journal cannot read them', async () => {
    const brokenKeys = new Set<unknown>()
    const journal = interceptJournal(memoryJournal(), ({ method, args }, run) =>
      method === 'get' && brokenKeys.has(args[1]) ? Promise.reject(createJournalError()) : run(),
    )
    const { billing, leaveOpen, ledger, listSent } = setUpOrder({}, journal)
    await leaveOpen([1])
    brokenKeys.add(ledger.requests[0]?.key)

    const outcome = await settled(call(billing, 2))

    expect(outcome.status).toBe('succeeded')
    expect(listSent()).toEqual([2])
  })

  test("run their credentials and onSettled outside the later caller's async context", async () => {
    const transaction = new AsyncLocalStorage<string>()
    const seen: (string | undefined)[] = []
    const { billing, leaveOpen } = setUpOrder({
      credentials: () => (seen.push(`credentials in ${transaction.getStore()}`), { scope: SCOPE, headers: {} }),
      onSettled: { usage: ({ operationId }) => void seen.push(`${operationId} in ${transaction.getStore()}`) },
    })
    await leaveOpen([1])
    seen.length = 0

    await settled(transaction.run('second', () => call(billing, 2)))

    expect(seen).toEqual([
      'credentials in second',
      'credentials in undefined',
      'value-1 in undefined',
      'value-2 in second',
    ])
  })
})

describe('time limits', () => {
  test.each<[string, number, Report]>([
    ['a call', 3000, {}],
    ['a call with a deadline of 5 s', 500, { deadlineMs: 5000 }],
    ['a call with a signal', 200, { signal: new AbortController().signal }],
    ['a call with a signal and a deadline of 1 s', 100, { signal: new AbortController().signal, deadlineMs: 1000 }],
  ])('%s waits %i ms for a write that hangs', async (_name, waitMs, report) => {
    const { billing, faults, leaveOpen, listRequests } = setUpOrder()
    await leaveOpen([1, 2])
    faults.add(hang(1))

    const outcome = await settled(call(billing, 3, report))

    expect(outcome.status).toBe('succeeded')
    expect(listRequests()).toEqual([
      [1, 0],
      [3, waitMs],
    ])
  })

  test('a call waits three seconds in all', async () => {
    const { billing, faults, leaveOpen, listRequests } = setUpOrder()
    await leaveOpen([1, 2, 3])
    faults.add(delay(2000))

    await settled(call(billing, 4))

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 2000],
      [4, 3000],
    ])
  })

  test('a background write waits three seconds for each', async () => {
    const { billing, faults, leaveOpen, listRequests } = setUpOrder()
    await leaveOpen([1, 2, 3, 4])
    faults.add(delay(2000, forValues(1, 2)), hang(3))

    await queue(billing, 5)
    await advanceTime(10_000)

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 2000],
      [3, 4000],
      [5, 7000],
    ])
  })

  test('a repeated call shortens the wait of its queued write', async () => {
    const { billing, faults, leaveOpen, listRequests } = setUpOrder()
    await leaveOpen([1, 2, 3, 4])
    faults.add(delay(2000))
    await queue(billing, 5)
    await advanceTime(500)

    await settled(call(billing, 5))

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 2000],
      [5, 3500],
    ])
  })

  test("resume() leaves the newest write half of the pass's time", async () => {
    const { billing, faults, leaveUnsent, listRequests } = setUpOrder()
    await leaveUnsent([1, 2])
    faults.add(hang(1))

    const summary = await settled(billing.resume({ timeLimitMs: 2000 }))

    expect(summary.succeeded).toBe(1)
    expect(listRequests()).toEqual([
      [1, 0],
      [2, 1000],
    ])
  })

  test('a write keeps half of the time until it expires', async () => {
    const { billing, faults, leaveOpen, listRequests } = setUpOrder()
    await leaveOpen([1])
    faults.add(hang(1))

    const usage = { meter: 'seats', customer: 'cus_1', quantity: 2 }
    await billing.recordUsage(usage, { operationId: 'value-2', background: true, sendBeforeMs: 2000 })
    await advanceTime(5000)

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 1000],
    ])
  })

  test('the wait ends when a newer write comes, which then waits instead', async () => {
    const { billing, faults, leaveOpen, listRequests, warmUp } = setUpOrder()
    await warmUp()
    await leaveOpen([1])
    faults.add(delay(1000, forValues(1)))

    await queue(billing, 2)
    await advanceTime(300)
    await queue(billing, 3)
    await advanceTime(5000)

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 300],
      [3, 1000],
    ])
  })

  test('each newer call takes the wait over, and the slow write is not passed over', async () => {
    const { billing, faults, leaveOpen, listRequests } = setUpOrder()
    await leaveOpen([1])
    faults.add(delay(2000, forValues(1)))

    await settled(Promise.all([2, 3, 4].map((value, index) => sleep(300 * index).then(() => call(billing, value)))))

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 300],
      [3, 600],
      [4, 2000],
    ])
  })

  test('the wait goes on when an older write joins the group', async () => {
    const { billing, faults, listRequests, warmUp } = setUpOrder()
    await warmUp()
    faults.add(status(502, { ...forValues(1), afterEffect: true, times: 1 }), delay(1000, forValues(2)))
    void call(billing, 1)
    await advanceTime(10)

    await queue(billing, 2)
    await queue(billing, 3)
    await advanceTime(2000)

    expect(listRequests()).toContainEqual([3, 1010])
  })

  test('a wait that has ended begins no further earlier write', async () => {
    const { billing, faults, leaveOpen, listRequests } = setUpOrder()
    await leaveOpen([1, 2])
    faults.add(delay(1000, forValues(1)))

    await settled(Promise.all([call(billing, 3), sleep(300).then(() => call(billing, 4))]))

    expect(listRequests()).toEqual([
      [1, 0],
      [3, 300],
      [2, 1000],
      [4, 1100],
    ])
  })
})

describe('calls', () => {
  test('that overlap do not wait for each other', async () => {
    const { billing, listRequests } = setUpOrder()

    await settled(Promise.all([call(billing, 1), sleep(10).then(() => call(billing, 2))]))

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 10],
    ])
  })

  test('behind one write are not released together', async () => {
    const { billing, faults, listRequests } = setUpOrder()
    faults.add(delay(2000))
    await queue(billing, 1)

    await settled(Promise.all([sleep(500).then(() => call(billing, 2)), sleep(1500).then(() => call(billing, 3))]))

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 1500],
      [3, 3500],
    ])
  })

  test("do not wait for an earlier call's retry", async () => {
    const { billing, faults, listRequests } = setUpOrder({ retry: { maxAttempts: 2, baseDelayMs: 5000 } })
    faults.add(delay(300, forValues(1)), delay(1000, forValues(2)))
    faults.add(status(502, { ...forValues(2), times: 1, afterEffect: true }))
    await queue(billing, 1)

    // The first call joins the group by its wait, and the second finds it in flight.
    const calls = [call(billing, 2), sleep(500).then(() => call(billing, 3))]
    await settled(Promise.all(calls))

    expect(listRequests().slice(0, 3)).toEqual([
      [1, 0],
      [2, 300],
      [3, 1300],
    ])
  })

  test("do not wait for an earlier call's backoff", async () => {
    const { billing, faults, listRequests } = setUpOrder({ retry: { maxAttempts: 2, baseDelayMs: 5000 } })
    faults.add(status(502, { ...forValues(2), times: 1 }))
    await queue(billing, 1)

    await settled(Promise.all([call(billing, 2), sleep(110).then(() => call(billing, 3))]))

    expect(listRequests().slice(0, 3)).toEqual([
      [1, 0],
      [2, 100],
      [3, 110],
    ])
  })

  test('send no earlier writes while writes stop without a result', async () => {
    const { billing, faults, leaveOpen, listSent } = setUpOrder()
    await leaveOpen([1])
    faults.add(status(200, { times: 2, body: { message: 'Maintenance' } }))

    await settled(call(billing, 2, { customer: 'cus_2' }))
    await settled(call(billing, 3))
    await settled(call(billing, 4, { customer: 'cus_2' }))
    await settled(call(billing, 5))

    expect(listSent()).toEqual([2, 3, 4, 1, 5])
  })

  test('leave an earlier caller time to cancel a write that was just deferred', async () => {
    const { billing, faults, listBilled } = setUpOrder()
    faults.add(status(429, { times: 1 }))
    const { key } = await settled(call(billing, 1))

    await settled(Promise.all([call(billing, 2), sleep(50).then(() => billing.cancel({ key }))]))

    expect(listBilled()).toEqual([2])
  })

  test('leave their write unsent if the signal fires during the wait', async () => {
    const { billing, leaveOpen, listBilled, listSent } = setUpOrder()
    await leaveOpen([1, 2])
    const controller = new AbortController()
    setTimeout(() => controller.abort(), 50)

    await expect(settled(call(billing, 3, { signal: controller.signal }))).rejects.toMatchObject({
      name: 'AbortError',
      sentByThisCall: false,
    })
    await advanceTime(5000)
    expect(listSent()).toEqual([1])

    await settled(billing.resume())
    expect(listBilled()).toEqual([1, 2, 3])
  })
})

describe("before a call's retry, the earlier writes", () => {
  const retry = { maxAttempts: 2, baseDelayMs: 10, alsoStatuses: [429] }

  test.each([
    ['get another attempt after a 429', 429, [1, 2, 1, 2]],
    ['get no attempt after a 502', 502, [1, 2, 2]],
  ])('%s', async (_name, code, sent) => {
    const { billing, faults, leaveOpen, listSent } = setUpOrder({ retry })
    await leaveOpen([1])
    faults.add(status(code, { times: 2 }))

    const outcome = await settled(call(billing, 2))

    expect(outcome.status).toBe('succeeded')
    expect(listSent()).toEqual(sent)
  })

  test('get that attempt also after a long Retry-After', async () => {
    const { billing, faults, leaveOpen, listSent } = setUpOrder({ retry })
    await leaveOpen([1])
    faults.add(status(429, { times: 2, headers: { 'retry-after': '5' } }))

    await settled(call(billing, 2))

    expect(listSent()).toEqual([1, 2, 1, 2])
  })

  test('get only the rest of the three seconds', async () => {
    const { billing, faults, leaveOpen, listRequests } = setUpOrder({ retry: { ...retry, baseDelayMs: 0 } })
    await leaveOpen([1, 2, 3])
    faults.add(delay(2000, forValues(1)), status(429, { timesPerKey: 1, ...forValues(2, 4) }), hang(2))

    await settled(call(billing, 4))

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 2000],
      [4, 2000],
      [2, 2000],
      [4, 3000],
    ])
  })
})

describe('a write that has failed', () => {
  test.each([
    ['an error', status(500, forValues(1))],
    ['no response', hang(1)],
  ])('with %s is passed over once a newer one has succeeded', async (_name, fault) => {
    const { billing, faults, leaveOpen, listRequests, startRecording } = setUpOrder()
    await leaveOpen([1, 2])
    faults.add(fault)
    await settled(call(billing, 3))
    startRecording()

    await settled(call(billing, 4))

    expect(listRequests()).toEqual([
      [2, 0],
      [4, 100],
    ])
  })

  test('gets another attempt if the newer one has failed too', async () => {
    const { billing, faults, leaveOpen, listSent } = setUpOrder()
    await leaveOpen([1])
    faults.add(status(500, { times: 2 }))
    await settled(call(billing, 2))

    await settled(call(billing, 3))

    expect(listSent()).toEqual([1, 2, 1, 2, 3])
  })

  test('is still delivered after it was passed over', async () => {
    const { billing, faults, leaveOpen, listBilled } = setUpOrder()
    await leaveOpen([1])
    faults.add(status(500, { times: 1 }))
    await settled(call(billing, 2))

    billing.start()
    await advanceTime(60_000)

    expect(listBilled()).toEqual([2, 1])
  })
})

describe('earlier writes that hang', () => {
  /** Each of `count` customers has a write that hangs, and another has one that works. */
  async function hangFor(count: number) {
    const world = setUpOrder()
    const { billing, faults, leaveOpen } = world
    const report = (value: number) => call(billing, value, { customer: `cus_${value % 100}` })
    await leaveOpen([...range(1, count), 99], report)

    faults.add(hang(...range(1, count)))
    await settled(Promise.all(range(101, 100 + count).map(report)))
    world.startRecording()
    return { ...world, report }
  }

  test('end no wait while they are seven', async () => {
    const { listSent, report } = await hangFor(7)

    await settled(report(199))

    expect(listSent()).toEqual([99, 199])
  })

  test('end all waits while they are eight', async () => {
    const { listRequests, report } = await hangFor(8)

    await settled(report(199))

    expect(listRequests()).toEqual([[199, 0]])
  })

  test('no longer count once they have timed out', async () => {
    const { listSent, report } = await hangFor(8)
    await advanceTime(30_000)

    await settled(report(199))

    expect(listSent()).toEqual([99, 199])
  })

  test('do not include those that have been in flight for less than three seconds', async () => {
    const { billing, leaveOpen, listBilled } = setUpOrder()
    const report = (value: number) => call(billing, value, { customer: `cus_${value % 100}` })
    await leaveOpen(range(1, 12), report)

    await settled(Promise.all(range(101, 112).map((value) => sleep(value - 100).then(() => report(value)))))

    expect(listBilled()).toEqual([...range(1, 12), ...range(101, 112)])
  })
})
