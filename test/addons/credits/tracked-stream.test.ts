/** The timers of `hold.track`, in virtual time, on the real rules without a database. */
import { JournalUnavailableError } from 'billonce'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { createHold } from '../../../src/addons/credits/hold.ts'
import type { Call } from '../../../src/addons/credits/rules.ts'
import { MemoryLedger } from './memory-ledger.ts'

const TIMEOUT_MS = 300_000
const HOLD = { kind: 'hold', operationId: 'job', max: 1000, timeoutMs: TIMEOUT_MS } as const
const advanceTime = (ms: number) => vi.advanceTimersByTimeAsync(ms)

beforeEach(() => void vi.useFakeTimers({ now: 0 }))
afterEach(() => void vi.useRealTimers())

function setUp(fault: JournalUnavailableError['fault'] = 'unavailable') {
  const ledger = new MemoryLedger()
  const database = { isDown: false, calls: 0 }
  const run = (_account: string, call: Call): Promise<unknown> => {
    database.calls += 1
    if (database.isDown) return Promise.reject(new JournalUnavailableError('Down.', { fault }))
    ledger.nowMs = Date.now()
    return Promise.resolve(ledger.call(call))
  }
  ledger.call({ kind: 'grant', operationId: 'pack', amount: 1000, expiresAtMs: null })
  ledger.call(HOLD)
  const onError = vi.fn<(error: unknown) => void>()
  const hold = createHold({ run } as never, { ...HOLD, account: 'ada', nr: 0, balance: 0, onError })
  let source!: ReadableStreamDefaultController<number>
  const reader = hold
    .track(new ReadableStream<number>({ start: (controller) => void (source = controller) }), Number)
    .getReader()
  const send = async (...costs: number[]): Promise<void> => {
    for (const cost of costs) {
      source.enqueue(cost)
      await reader.read()
    }
  }
  return { hold, source, reader, send, database, onError, getBalance: () => run('ada', { kind: 'balance' }) }
}

test.each([
  ['before its first chunk', [], 0],
  ['after a chunk', [10], 0],
  ['after the consumer has paused', [10], TIMEOUT_MS - 1000],
])('keeps the hold while the source is silent %s', async (_, costs, pauseMs) => {
  const { reader, send, database, getBalance } = setUp()
  await send(...costs)
  await advanceTime(pauseMs)
  void reader.read()
  await advanceTime(10 * TIMEOUT_MS)
  expect(database.calls).toBeLessThanOrEqual(32)
  expect(await getBalance()).toMatchObject({ held: 1000 })
})

test('lets the hold time out if the consumer stops reading after a silence', async () => {
  const { source, reader, getBalance } = setUp()
  void reader.read()
  await advanceTime(TIMEOUT_MS / 2)
  source.enqueue(10)
  await advanceTime(2 * TIMEOUT_MS)
  expect(await getBalance()).toMatchObject({ available: 990, held: 0 })
})

test('stops renewing a hold that was released', async () => {
  const { hold, reader } = setUp()
  void reader.read()
  await hold.release()
  await advanceTime(TIMEOUT_MS)
  expect(vi.getTimerCount()).toBe(0)
})

test.each(['close', 'error', 'cancel'] as const)(
  'bills everything before a %s during an outage completes',
  async (end) => {
    const { source, reader, send, database, getBalance } = setUp()

    await send(10)
    database.isDown = true
    await send(900)
    if (end !== 'cancel') source[end]()
    const balance = (end === 'cancel' ? reader.cancel() : reader.read()).then(getBalance, getBalance)
    await advanceTime(5000)
    database.isDown = false
    await advanceTime(2000)
    expect(await balance).toMatchObject({ available: 100, held: 0 })
  },
)

test.each([
  ['timeout', 0],
  ['full', 0],
  ['damaged', 1000],
] as const)('a settlement that fails briefly with the fault %s leaves %i credits held', async (fault, held) => {
  const { source, reader, database, onError, getBalance } = setUp(fault)
  database.isDown = true
  source.close()
  void reader.read()

  await advanceTime(1000)
  database.isDown = false
  await advanceTime(2000)
  expect(await getBalance()).toMatchObject({ held })
  expect(onError).toHaveBeenCalledTimes(1)
})

test.each([
  [50_000, { available: 100, held: 0 }, 1],
  [63_000, { held: 1000 }, 2],
])('in an outage of %i ms, ends the stream after ten seconds and retries for a minute', async (ms, balance, errors) => {
  const { source, reader, send, database, onError, getBalance } = setUp()

  await send(900)
  database.isDown = true
  source.close()
  const ending = reader.read()
  await advanceTime(10_000)
  expect(await ending).toMatchObject({ done: true })

  await advanceTime(ms - 10_000)
  database.isDown = false
  await advanceTime(2000)
  expect(await getBalance()).toMatchObject(balance)
  expect(onError).toHaveBeenCalledTimes(errors)
})
