/** Which statements are sent near their deadline, and when many calls wait for a connection. */
import { postgresJournal } from 'billonce/postgres'
import { expect, test, vi } from 'vitest'
import { QueryScheduler } from '../../../src/journals/postgres/connection/query-scheduler.ts'
import type { BatchHandler } from '../../../src/journals/postgres/connection/query-scheduler.ts'
import { advanceTime, settled, virtualTime } from '../../support/world.ts'

virtualTime()

/** Each call has ten seconds. The pool gives its first connections after these delays, and later ones at once. */
function setUp(delaysMs: number[]) {
  async function connect() {
    await new Promise((resolve) => setTimeout(resolve, delaysMs.shift() ?? 0))
    return { query: vi.fn(), release() {} }
  }
  const scheduler = new QueryScheduler({ pool: { connect }, connections: 1, timeoutMs: 10_000 })
  const run = vi.fn<BatchHandler<string, string>['run']>(async (_query, jobs) => jobs.map(({ input }) => input))
  const handler = { kind: 'insert', isRead: false, getRowIds: (id: string) => [id], sizeOf: () => 1, run }

  return { scheduler, run, insert: (id: string) => scheduler.runBatched(handler, id).catch(String) }
}

test('a batch leaves out a write that has no time left, and sends the others', async () => {
  const { insert, run } = setUp([5000, 4900])
  void insert('first')
  await advanceTime(1)
  const old = insert('old')
  await advanceTime(3000)

  await settled(insert('new'))

  expect(await old).toContain('The pool gave no connection')
  expect(run.mock.calls.flatMap(([, jobs]) => jobs.map(({ input }) => input))).toEqual(['first', 'new'])
})

test("writes take turns with the tenants' scans, so that neither waits for all of the others", async () => {
  const { insert, run, scheduler } = setUp([])
  const order: string[] = []
  run.mockImplementation(async () => (order.push('write'), []))

  const scans = Array.from({ length: 4 }, () => scheduler.run(async () => order.push('scan')))
  // Writes of the same row are not batched.
  await settled(Promise.all([...scans, insert('a'), insert('a')]))

  expect(order).toEqual(['scan', 'write', 'scan', 'write', 'scan', 'scan'])
})

test('the wait for a connection shortens the wait for a lock', async () => {
  const { insert, run } = setUp([9500])

  await settled(insert('late'))

  expect(run).toHaveBeenCalledExactlyOnceWith(expect.anything(), expect.anything(), 250)
})

test('a call that runs out of time behind a lock names the lock', { tags: 'full' }, async () => {
  const { insert, run } = setUp([])
  run.mockRejectedValue({ code: '55P03' })

  expect(await settled(insert('locked'))).toContain('Another transaction locked the entry')
})

test("concurrent calls read the server's clock with one query", async () => {
  const query = vi.fn(async () => ({ rows: [{ now_ms: Date.now() + 5000 }] }))
  const { clock } = postgresJournal({ pool: { connect: async () => ({ query, release() {} }) } })

  await Promise.all(Array.from({ length: 100 }, async () => await clock?.look()))

  expect(query).toHaveBeenCalledOnce()
  expect(clock?.atMs(0)).toBeCloseTo(5000, -1)
})

test('a queue of 150,000 calls does not overflow the stack', { tags: 'full' }, async () => {
  const { insert } = setUp([0, 5000])

  const [first] = Array.from({ length: 150_000 }, (_, row) => insert(`row-${row}`))
  await advanceTime(1)

  expect(await first).toBe('row-0')
})
