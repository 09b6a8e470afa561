/** The object that `hold` returns, on a real PostgreSQL server. */
import { setTimeout as sleep } from 'node:timers/promises'
import { createCredits } from 'billonce/credits'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { newDatabase } from '../../support/postgres.ts'
import { expectHeld, readHistory, useLedgers, WRITE } from './set-up.ts'

const ledgers = useLedgers(newDatabase)
const job = { operationId: 'job' }
let accounts = 0

/** An account with 100 credits, of which 8 are held, on a database that can be switched off. */
async function setUp(timeoutMs?: number) {
  const { pool, schema, errors, credits: other } = ledgers.setUp({}, 'holds')
  const database = { isDown: false, writes: 0 }
  const query = async (text: string, values?: unknown[]) => {
    if (database.isDown) throw Object.assign(new Error('The disk is full.'), { code: '53100' })
    const result = await pool.query(text, values)
    if (text.includes(WRITE)) database.writes += 1
    return result
  }
  const connect = () => Promise.resolve({ query, release() {} })
  const credits = createCredits({ pool: { connect }, schema, onError: (error) => errors.push(error) })
  const account = `user-${++accounts}`
  await other.grant(account, 100, { operationId: 'pack' })
  const hold = expectHeld(await credits.hold(account, 8, { ...job, timeoutMs }))
  database.writes = 0
  const listEnds = async () =>
    (await readHistory(other, account)).slice(2).map(({ kind, balance }) => `${kind} ${balance}`)
  return { other, account, hold, database, errors, listEnds }
}

test('`await using` closes a hold at its last reported cost, and accepts any other result', async () => {
  const { other, account, hold, listEnds } = await setUp()

  {
    await using repeat = await other.hold(account, 8, job)
    expect(repeat).toEqual({ status: 'in-progress', retryAfterMs: expect.closeTo(300_000, -5) })
    await using used = hold
    for (const cost of [1, 2, 3]) used.report(cost)
  }
  expect(await listEnds()).toEqual(['close 97'])
})

test('close does nothing on a result that is not held, which stays plain data', async () => {
  const { other, account, hold, listEnds } = await setUp()

  const inProgress = await other.hold(account, 8, job)
  await inProgress.close()
  await hold.settle(5)
  const settled = await other.hold(account, 8, job)
  await settled.close()

  expect(inProgress.status).toBe('in-progress')
  expect(Object.keys(settled)).toEqual(['status', 'cost'])
  expect(await listEnds()).toEqual(['settle 95'])
})

test('close does nothing after a settlement, or after a release by another process', async () => {
  const settled = await setUp()
  await settled.hold.settle(5)
  settled.database.isDown = true
  expect(await settled.hold.close()).toEqual({ status: 'settled', cost: 5, balance: 95, isRepeat: true })

  const { other, hold, listEnds } = await setUp()
  await other.release(hold.id)
  hold.report(3)
  expect(await hold.close()).toMatchObject({ status: 'released', isRepeat: true })
  expect(await listEnds()).toEqual(['release 100'])
})

test("a hold's ID names that hold, and not a retry's", async () => {
  const { other, account, hold } = await setUp()
  await hold.release()
  const retry = expectHeld(await other.hold(account, 8, job))
  await other.release(hold.id)
  expect(await other.balance(account)).toMatchObject({ held: 8 })
  await other.release(retry.id)
  expect(await other.balance(account)).toMatchObject({ held: 0 })
})

const invalidCost = { name: 'InvalidInputError', field: 'cost', message: expect.stringContaining('took no credits') }

test.each([
  [2.5, 3],
  ['2.5', 3],
  [0.04, 1],
  [80.5, 8],
  [-1, 8],
  [Number.NaN, 8],
  [undefined, 8],
] as [number, number][])('after settle(%o), close settles at %i, and a retry pays nothing', async (cost, charged) => {
  const { other, account, hold, listEnds } = await setUp()

  hold.report(1)
  await expect(hold.settle(cost)).rejects.toMatchObject(invalidCost)
  expect(await listEnds()).toEqual([])

  await hold.close()
  expect(await other.hold(account, 8, job)).toMatchObject({ status: 'settled' })
  expect(await listEnds()).toEqual([`settle ${100 - charged}`])
})

test.each([
  [2.5, 3],
  [-1, 1],
  [Number.NaN, 1],
])('after report(%d), close charges %i instead of the whole hold', async (cost, charged) => {
  const { hold, listEnds } = await setUp()
  hold.report(1)

  expect(() => hold.report(cost)).toThrow(expect.objectContaining(invalidCost))
  await hold.close()

  expect(await listEnds()).toEqual([`close ${100 - charged}`])
})

test('a valid cost replaces an invalid one', async () => {
  const { hold, listEnds } = await setUp()
  await expect(hold.settle(Number.NaN)).rejects.toMatchObject(invalidCost)

  await hold.settle(0)

  expect(await listEnds()).toEqual(['settle 100'])
})

test.each([
  ['settle', 'settle 95'],
  ['release', 'release 100'],
] as const)('close makes up for a failed %s', async (method, end) => {
  const { hold, database, listEnds } = await setUp()
  database.isDown = true
  hold.report(2)
  await expect(hold[method](5)).rejects.toMatchObject({ fault: 'full', sentByThisCall: false })
  database.isDown = false
  await hold.close()
  expect(await listEnds()).toEqual([end])
})

test(
  'writes the first report at once and the last one later, on a timer that keeps no process alive',
  { tags: 'full' },
  async () => {
    const { hold, database, listEnds } = await setUp(1500)
    const timers = vi.spyOn(globalThis, 'setTimeout')
    onTestFinished(() => timers.mockRestore())
    for (let cost = 0; cost <= 6; cost += 1) hold.report(cost)

    await expect.poll(listEnds, { timeout: 20_000, interval: 250 }).toEqual(['timeout 94'])
    expect(database.writes).toBe(2)

    const pauses = timers.mock.results.filter((_, index) => timers.mock.calls[index]?.[1] === 500)
    expect(pauses.map(({ value }) => (value as NodeJS.Timeout).hasRef())).toEqual([false, false])
  },
)

describe('track', () => {
  /** A stream of costs, which then stays open or ends in the given way. */
  function createSource(costs: number[], end?: 'close' | 'error') {
    const cancel = vi.fn<(reason: unknown) => void>()
    const pull = (controller: ReadableStreamDefaultController<number>): void => {
      if (costs.length > 0) controller.enqueue(costs.shift()!)
      else if (end === 'error') controller.error(new Error('broken'))
      else if (end) controller.close()
    }
    return { stream: new ReadableStream({ pull, cancel }, { highWaterMark: 0 }), cancel }
  }
  const readAll = async (stream: ReadableStream<number>): Promise<number[]> => {
    const chunks: number[] = []
    for await (const chunk of stream) chunks.push(chunk)
    return chunks
  }

  test('passes the chunks through, and has settled when the stream ends', async () => {
    const { hold, listEnds } = await setUp()
    expect(await readAll(hold.track(createSource([1, 6, 4], 'close').stream, Number))).toEqual([1, 6, 4])
    expect(await hold.close()).toMatchObject({ status: 'settled', isRepeat: true })
    expect(await listEnds()).toEqual(['settle 96'])
  })

  test('closes the hold if the stream fails', async () => {
    const { hold, listEnds } = await setUp()
    await expect(readAll(hold.track(createSource([1, 2], 'error').stream, Number))).rejects.toThrow('broken')
    expect(await listEnds()).toEqual(['close 98'])
  })

  test('closes the hold and cancels the source if the consumer cancels during a read', { tags: 'full' }, async () => {
    const { hold, listEnds } = await setUp()
    const { stream, cancel } = createSource([3])
    const reader = hold.track(stream, Number).getReader()

    await reader.read()
    void reader.read()
    await sleep(1)
    await reader.cancel('gone')
    await sleep(50)
    expect(cancel.mock.calls).toEqual([['gone']])
    expect(await listEnds()).toEqual(['close 97'])
  })

  test('does not settle a hold that was released meanwhile', async () => {
    const { hold, listEnds } = await setUp()
    const tracked = hold.track(createSource([3], 'close').stream, Number)
    await hold.release()
    await readAll(tracked)
    expect(await listEnds()).toEqual(['release 100'])
  })

  test('charges max for an invalid cost, reports it once, and does not fail the stream', async () => {
    const { hold, errors, listEnds } = await setUp()
    expect(await readAll(hold.track(createSource([1, 1.5, -2], 'close').stream, Number))).toHaveLength(3)
    expect(errors).toMatchObject([{ field: 'cost' }])
    expect(await listEnds()).toEqual(['settle 92'])
  })

  test('rounds up a fraction, and reports it', async () => {
    const { hold, errors, listEnds } = await setUp()

    await readAll(hold.track(createSource([0.5, 2.5], 'close').stream, Number))

    expect(errors).toMatchObject([{ field: 'cost' }])
    expect(await listEnds()).toEqual(['settle 97'])
  })

  test('survives a getCost that rejects', async () => {
    const { hold, errors, listEnds } = await setUp()
    const getCost = () => Promise.reject(new Error('broken')) as never

    expect(await readAll(hold.track(createSource([1], 'close').stream, getCost))).toEqual([1])
    expect(errors).toMatchObject([{ field: 'cost' }])
    expect(await listEnds()).toEqual(['settle 92'])
  })

  test(
    'does not fail the stream while the database is down, and settles when it is back',
    { tags: 'full' },
    async () => {
      const { hold, database, errors, other, account } = await setUp()
      database.isDown = true
      const reading = readAll(hold.track(createSource([1, 2], 'close').stream, Number))
      await expect.poll(() => errors).toMatchObject([{ fault: 'full' }, { fault: 'full' }])
      database.isDown = false
      expect(await reading).toEqual([1, 2])
      expect(await other.balance(account)).toMatchObject({ available: 98, held: 0 })
    },
  )
})
