/** Clients on one journal share the throttle, so in an outage they send barely more requests than one client. */
// @module-tag full
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { memoryJournal } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { status } from 'billonce/testing'
import { expect, test, vi } from 'vitest'
import { removeTree } from '../../support/files.ts'
import { advanceTime, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const setTimeoutForReal = globalThis.setTimeout
const MINUTE_MS = 60_000

interface Outage {
  readonly requests: number
  readonly effects: number
  /** How long after the outage the last entry was delivered. */
  readonly drainedMs: number
}

/** Runs a 15-minute outage and its recovery, with several clients on one journal of forty entries. */
async function outage(clients: number, journalOf: () => JournalStore, go = advanceTime): Promise<Outage> {
  const journals: JournalStore[] = []
  const open = (): JournalStore => {
    const journal = journalOf()
    journals.push(journal)
    return journal
  }
  const world = setUp({ journal: open(), fakeApi: { faults: [status(503)] } })
  const all = [world.billing, ...Array.from({ length: clients - 1 }, () => world.anotherClient({ journal: open() }))]
  for (let number = 1; number <= 40; number += 1) {
    const queued = world.billing.recordUsage(
      { meter: 'exports', quantity: 1 },
      { operationId: `job-${number}`, background: true },
    )
    await go(0)
    await queued
  }
  const stops = all.map((billing) => billing.start())
  await go(15 * MINUTE_MS)
  const requests = world.fakeApi.ledger.requests.length
  world.fakeApi.faults.clear()
  let drainedMs = 0
  while (world.fakeApi.ledger.effects.length < 40 && drainedMs < 30 * MINUTE_MS) {
    await go(5000)
    drainedMs += 5000
  }
  for (const stop of stops) stop()
  await go(1000)
  const closing = Promise.all(journals.map((journal) => journal.close()))
  await go(1000)
  await closing
  return { requests, effects: world.fakeApi.ledger.effects.length, drainedMs }
}

/** Disk I/O happens in real time, so let some real time pass with each step of virtual time. */
async function passWithDisk(ms: number): Promise<void> {
  for (let passedMs = 0; passedMs <= ms; passedMs += 1000) {
    await vi.advanceTimersByTimeAsync(Math.min(1000, ms - passedMs))
    for (let turn = 0; turn < 3; turn += 1) await new Promise((resolve) => setTimeoutForReal(resolve, 1))
  }
}

test(
  'in an outage, two or four clients send barely more requests than one, then deliver everything once',
  { timeout: 120_000 },
  async () => {
    const journal = (): (() => JournalStore) => {
      const one = memoryJournal()
      return () => one
    }
    // Run several outages, because the delays are random.
    const sum = async (clients: number): Promise<Outage> => {
      const of: Outage[] = []
      for (let time = 0; time < 4; time += 1) of.push(await outage(clients, journal()))
      for (const { effects } of of) expect(effects).toBe(40)
      return {
        requests: of.reduce((total, { requests }) => total + requests, 0),
        effects: 40,
        drainedMs: Math.max(...of.map(({ drainedMs }) => drainedMs)),
      }
    }

    const one = await sum(1)
    const two = await sum(2)
    const four = await sum(4)
    expect(two.requests).toBeLessThan(1.5 * one.requests)
    expect(four.requests).toBeLessThan(2 * one.requests)
    for (const { drainedMs } of [one, two, four]) expect(drainedMs).toBeLessThan(5 * MINUTE_MS)
  },
)

test('two clients on one SQLite file do not double the requests in an outage', { timeout: 120_000 }, async () => {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-pace-'))

  try {
    let number = 0
    const run = async (clients: number): Promise<Outage> => {
      const path = join(folder, `${(number += 1)}.sqlite`)
      return await outage(clients, () => sqliteJournal({ path }), passWithDisk)
    }
    const one = await run(1)
    const two = await run(2)
    expect(two.requests).toBeLessThan(1.7 * one.requests)
    expect(one.effects).toBe(40)
    expect(two.effects).toBe(40)
  } finally {
    removeTree(folder)
  }
})
