/** When nothing can be sent, background delivery calls the journal at most a few times a second. */
import { standard } from 'billonce'
import type { JournalEntry } from 'billonce/extend'
import { stall, status } from 'billonce/testing'
import type { Fault } from 'billonce/testing'
import { expect, test, vi } from 'vitest'
import { casesOfRun } from '../../support/length.ts'
import { advanceTime, coffee, listAllEntries, settled, setUp, virtualTime } from '../../support/world.ts'
import type { World } from '../../support/world.ts'
import { inPage } from '../delivery/fake-page.ts'
import type { Page } from '../delivery/fake-page.ts'
import { createJournalError, interceptJournal } from '../delivery/fault-injection.ts'
import type { StoreCall } from '../delivery/fault-injection.ts'

virtualTime()

const HOUR_MS = 3_600_000
/** Per minute. */
const MOST_CALLS = 300

type Around = (call: StoreCall, run: () => Promise<unknown>) => Promise<unknown>

interface Setting {
  /** How the journal behaves after `start()`. */
  readonly journal?: Around
  readonly fault?: () => Fault
  /** Runs every 100 ms during the test. */
  readonly meanwhile?: (page: Page, step: number) => void
}

const settings: Record<string, Setting> = {
  'the journal fails at each call': { journal: () => Promise.reject(createJournalError()) },
  'the journal can be read and not written': {
    journal: ({ method }, run) => (method === 'replace' ? Promise.reject(createJournalError()) : run()),
  },
  'the journal fails in an outage': {
    fault: () => status(503),
    journal: ({ method }, run) => (method === 'get' ? Promise.reject(createJournalError()) : run()),
  },
  'the journal can be counted and not listed': {
    journal: ({ method }, run) => (method === 'listDeliverable' ? Promise.reject(createJournalError()) : run()),
  },
  'no change goes through': {
    journal: ({ method }, run) => (method === 'replace' ? Promise.resolve(false) : run()),
  },
  'no entry can be read': {
    journal: ({ method }, run) =>
      method === 'listDeliverable' ? Promise.resolve({ entries: [], unreadable: 20 }) : run(),
  },
  'the network comes and goes': {
    meanwhile: (page, step) => {
      page.online(step % 2 === 0)
      if (step % 2 === 0) page.fire('online')
    },
    fault: () => status(503),
  },
  'the page wakes again and again, offline': {
    meanwhile: (page) => {
      page.online(false)
      page.fire('online', 'pageshow', 'visibilitychange')
    },
  },
  'the server hangs': { fault: () => stall() },
  'the server fails': { fault: () => status(503) },
  'the clock goes back by hours': {
    fault: () => status(503),
    meanwhile: (_page, step) => {
      if (step === 100) vi.setSystemTime(Date.now() - 5 * HOUR_MS)
    },
  },
  'the clock goes forward by hours': {
    fault: () => status(503),
    meanwhile: (_page, step) => {
      if (step === 100) vi.setSystemTime(Date.now() + 5 * HOUR_MS)
    },
  },
}

/** Twenty charges that were queued while the device was offline. */
async function leaveCharges(world: World, page: Page): Promise<void> {
  page.online(false)
  for (let number = 1; number <= 20; number += 1) {
    await settled(world.billing.charge(coffee, { operationId: `order-${number}`, background: true }))
  }
  await settled(world.billing.close())
  page.online(true)
}

test.each(casesOfRun(Object.entries(settings), 3))('%s', async (_name, { journal, fault, meanwhile }) => {
  await inPage(async (page) => {
    const world = setUp()
    await leaveCharges(world, page)
    if (fault) world.fakeApi.faults.add(fault())
    let calls = 0
    const counted = interceptJournal(world.journal, (call, run) => {
      calls += 1
      // A loop without a wait would never let the test end.
      if (calls > MOST_CALLS) return new Promise(() => {})
      return journal ? journal(call, run) : run()
    })
    const stop = world.anotherClient({ journal: counted }).start()
    for (let step = 0; step < 600; step += 1) {
      meanwhile?.(page, step)
      await vi.advanceTimersByTimeAsync(100)
    }
    stop()
    expect(calls).toBeGreaterThan(1)
    expect(calls).toBeLessThan(MOST_CALLS)
  })
})

test('an entry whose updates always hit a version conflict does not block the others', async () => {
  await inPage(async (page) => {
    const world = setUp()
    await leaveCharges(world, page)
    const [stuck] = await listAllEntries(world.anotherClient())
    const journal = interceptJournal(world.journal, ({ method, args, number }, run) => {
      const isStuck = method === 'replace' && (args[0] as JournalEntry).key === stuck?.key
      if (isStuck) return number > 10 * MOST_CALLS ? new Promise(() => {}) : Promise.resolve(false)
      return run()
    })
    const stop = world.anotherClient({ journal }).start()
    await advanceTime(15_000)
    expect(world.fakeApi.ledger.effects).toHaveLength(19)
    stop()
  })
})

test('setting the clock back does not stall the backlog', { tags: 'full' }, async () => {
  await inPage(async (page) => {
    const world = setUp({ fakeApi: { faults: [status(503)] } })
    await leaveCharges(world, page)
    const stop = world.anotherClient().start()
    await advanceTime(60_000)
    vi.setSystemTime(Date.now() - 50 * 60_000)
    world.fakeApi.faults.clear()
    await advanceTime(5 * 60_000)
    expect(world.fakeApi.ledger.effects).toHaveLength(20)
    stop()
  })
})

test('does not poll the journal rapidly for calls queued behind a hanging request', { tags: 'full' }, async () => {
  const world = setUp({ fakeApi: { faults: [stall({ request: 1 })] } })
  let calls = 0
  const journal = interceptJournal(world.journal, (_call, run) => {
    calls += 1
    return run()
  })
  const billing = world.anotherClient({ journal })
  const stop = billing.start()

  await advanceTime(1000)
  const queued = Array.from({ length: 100 }, (_, number) =>
    billing.charge(coffee, { operationId: `order-${number}`, background: true }),
  )
  await advanceTime(1000)
  await Promise.all(queued)
  calls = 0
  await advanceTime(20_000)
  expect(calls).toBeLessThan(10)

  // The hanging attempt times out, and the others are sent.
  await advanceTime(60_000)
  expect(world.fakeApi.ledger.effects).toHaveLength(100)
  stop()
})

test('keyless writes that are held after a 429 wait for the next poll', { tags: 'full' }, async () => {
  const WRITES = 40
  const POLL_MS = 30_000
  const world = setUp()
  const billed: number[] = []
  let network: 'limited' | 'silent' | 'up' = 'limited'
  let calls = 0
  const billing = world.anotherClient({
    dialect: standard({ withoutKey: ['usage'] }),
    operationIds: 'local',
    journal: interceptJournal(world.journal, (_call, run) => {
      calls += 1
      return run()
    }),
    fetch: async (input, init) => {
      const { quantity } = (await new Request(input, init).json()) as { quantity: number }
      if (network === 'limited') return Response.json({}, { status: 429 })
      if (network === 'silent') return await new Promise(() => {})

      billed.push(quantity)
      return Response.json({ id: `op_${quantity}` })
    },
  })
  const record = (quantity: number) =>
    settled(billing.recordUsage({ meter: 'tokens', customer: 'cus_1', quantity }, { operationId: `event-${quantity}` }))
  for (let quantity = 1; quantity <= WRITES; quantity += 1) await record(quantity)

  // After two failed writes, the pause seldom lets a held one test the network.
  network = 'silent'
  await advanceTime(20 * POLL_MS)
  await record(WRITES + 1)
  await record(WRITES + 2)
  calls = 0
  const stop = billing.start()
  await advanceTime(60 * POLL_MS)
  expect(calls).toBeLessThan(60 * 2 * WRITES)

  const held = await listAllEntries(billing, { states: ['pending'] })
  expect(held.length).toBeGreaterThan(WRITES / 2)

  // The response to a call ends the pause.
  network = 'up'
  await record(WRITES + 3)
  await advanceTime(4 * POLL_MS)
  expect(new Set(billed)).toEqual(new Set([WRITES + 3, ...held.map(({ quantity }) => quantity)]))
  expect(billed).toHaveLength(held.length + 1)
  stop()
})
