/** Which open writes a client knows of: those that it reads after a restart, and those that it forgets. */
import { memoryJournal } from 'billonce'
import { delay } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { advanceTime, coffee, settled, virtualTime } from '../../../support/world.ts'
import { createJournalError, interceptJournal } from '../fault-injection.ts'
import { call, forValues, queue, range, setUpOrder, sleep } from './set-up.ts'

virtualTime()

const HOUR_MS = 3_600_000

/** @param beforeList runs before each listing of the journal. A scan uses another method */
function setUpWithListings(beforeList: () => Promise<void> | void = () => {}) {
  const methods: string[] = []
  const journal = interceptJournal(memoryJournal(), async ({ method }, run) => {
    methods.push(method)
    if (method === 'list') await beforeList()
    return await run()
  })
  const countListings = (): number => methods.filter((method) => method === 'list').length
  return { ...setUpOrder({}, journal), methods, countListings }
}

describe('after a restart', () => {
  test.each([
    ['call', call],
    ['background call', queue],
  ])("a started client's first %s waits for the backlog", async (_name, report) => {
    const { billing, faults, leaveUnsent, listBilled } = setUpOrder()
    await leaveUnsent([1, 2])
    faults.add(delay(1000, forValues(1)))

    billing.start()
    void report(billing, 3)
    await advanceTime(60_000)

    expect(listBilled()).toEqual([1, 2, 3])
  })

  test('a started client reads the journal once, at its first write of a group', async () => {
    const { billing, countListings } = setUpWithListings()
    billing.start()
    await advanceTime(10_000)
    const before = countListings()

    await settled(billing.charge(coffee, { operationId: 'order-1' }))
    await settled(call(billing, 1, { customer: undefined }))
    expect(countListings() - before, 'after writes of no group').toBe(0)

    await settled(call(billing, 2))
    await settled(call(billing, 3, { customer: 'cus_2' }))
    expect(countListings() - before, 'after writes of two groups').toBe(1)
  })

  test.each([
    ['call', call],
    ['background call', queue],
  ])("an unstarted client's %s reads nothing of the backlog", async (_name, report) => {
    const { billing, leaveUnsent, listSent, methods } = setUpWithListings()
    await leaveUnsent([1, 2])
    methods.length = 0

    void report(billing, 3)
    await advanceTime(60_000)

    expect(listSent()).toEqual([3])
    expect(methods.filter((method) => /^(list|count)/.test(method))).toEqual([])
  })

  test('a write is sent at once if the read fails', async () => {
    const { billing, listRequests } = setUpWithListings(() => Promise.reject(createJournalError()))
    billing.start()

    const outcome = await settled(call(billing, 1))

    expect(outcome.status).toBe('succeeded')
    expect(listRequests()).toEqual([[1, 0]])
  })

  test.each([
    ['call', call],
    ['background call', queue],
  ])('a %s waits three seconds for a slow read', async (_name, report) => {
    const { billing, listRequests } = setUpWithListings(() => sleep(20_000))
    billing.start()

    void report(billing, 1)
    await advanceTime(5000)

    expect(listRequests()).toEqual([[1, 3000]])
  })

  test('a read that hangs delays no write once it has timed out', async () => {
    const { billing, listRequests, startRecording } = setUpWithListings(() => new Promise(() => {}))
    billing.start()
    await settled(call(billing, 1))
    await advanceTime(60_000)
    startRecording()

    await settled(call(billing, 2))

    expect(listRequests()).toEqual([[2, 0]])
  })

  test('a listing that hangs delays only the writes of its first three seconds', async () => {
    const { billing, listRequests, startRecording } = setUpWithListings(() => sleep(50_000))
    billing.start()
    await advanceTime(1000)
    startRecording()

    await settled(Promise.all([call(billing, 1), sleep(5000).then(() => call(billing, 2))]))

    expect(listRequests()).toEqual([
      [1, 3000],
      [2, 5000],
    ])
  })

  test('calls that wait for the read are not released together', async () => {
    const { billing, listRequests, startRecording } = setUpWithListings(() => sleep(500))
    billing.start()
    await advanceTime(1000)
    startRecording()

    await settled(Promise.all([call(billing, 1), sleep(300).then(() => call(billing, 2))]))

    const [firstAtMs = NaN, secondAtMs = NaN] = listRequests().map(([, atMs]) => atMs)
    expect(secondAtMs - firstAtMs).toBeGreaterThanOrEqual(100)
  })

  test("the read does not make the client's own calls wait for each other", async () => {
    const { billing, listRequests } = setUpOrder()
    const first = call(billing, 1)
    await advanceTime(10)

    billing.start()
    await settled(Promise.all([first, call(billing, 2)]))

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 10],
    ])
  })
})

describe('a group', () => {
  test('remembers its newest 50 writes', { tags: 'full' }, async () => {
    const { billing, leaveOpen, listSent } = setUpOrder()
    await leaveOpen(range(1, 52))

    await queue(billing, 53)
    await advanceTime(10_000)

    expect(listSent()).toEqual(range(4, 53))
  })

  test('forgets a write that has succeeded', async () => {
    const { billing, methods } = setUpWithListings()
    await queue(billing, 1)
    await advanceTime(1000)
    methods.length = 0

    await settled(call(billing, 2))

    expect(methods).not.toContain('get')
  })

  test('forgets a write that another process has delivered, after one read', async () => {
    const { anotherClient, billing, leaveOpen, methods } = setUpWithListings()
    await leaveOpen([1])
    await settled(call(anotherClient(), 1))
    methods.length = 0

    await settled(call(billing, 2))
    await settled(call(billing, 3))

    expect(methods.filter((method) => method === 'get')).toHaveLength(1)
  })

  test.each([
    ['is kept', 22, 1],
    ['is forgotten', 25, 0],
  ])('%s after %i hours in which none of its writes was seen', async (_name, hours, reads) => {
    const { anotherClient, billing, leaveOpen, methods } = setUpWithListings()
    await leaveOpen([1])
    await settled(call(anotherClient(), 1))
    await advanceTime(hours * HOUR_MS)
    await settled(call(billing, 2, { customer: 'cus_2' }))
    methods.length = 0

    await settled(call(billing, 3))

    expect(methods.filter((method) => method === 'get')).toHaveLength(reads)
  })

  test('is kept for a day after its last write, not its first', async () => {
    const { billing, leaveOpen, listSent } = setUpOrder()
    await leaveOpen([1])
    await advanceTime(20 * HOUR_MS)
    await leaveOpen([2])
    await advanceTime(5 * HOUR_MS)
    await settled(call(billing, 3, { customer: 'cus_2' }))

    // The first call ends the write whose key has expired, and passes it over.
    await settled(call(billing, 4))
    await settled(call(billing, 5))

    expect(listSent()).toContain(2)
  })
})
