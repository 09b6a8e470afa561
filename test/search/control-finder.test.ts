/** Finding a control behind a long backlog, whose writes were all first sent too early to be one. */
import { createBillingClient, memoryJournal } from 'billonce'
import { expect, onTestFinished, test, vi } from 'vitest'
import { getInternals } from '../../src/core/client/internals.ts'
import { ControlFinder } from '../../src/core/delivery/search/control-finder.ts'
import type { JournalEntry } from '../../src/core/model/entry/entry.ts'
import { sampleEntry } from '../../src/testing/store-suite/samples.ts'

const BACKLOG = 2000
const GAP_MS = 100
const lost = sampleEntry({ operationId: 'lost', state: 'unknown' })
const doubtEndMs = lost.namedAtMs + 120_000

/** The API is back at `doubtEndMs`, and the entries succeed one after another. Only the sales were first sent since. */
async function findControl(count: number, isSale: (index: number) => boolean) {
  const store = memoryJournal()
  for (let index = 0; index < count; index += 1) {
    const settledAtMs = doubtEndMs + index * GAP_MS
    const attempts = [{ number: 1, beganAtMs: isSale(index) ? settledAtMs : lost.namedAtMs, result: 'succeeded' }]
    const entry = sampleEntry({ operationId: `order-${index}`, key: String(index), state: 'succeeded' })
    await store.insert({ ...entry, attempts, settledAtMs } as JournalEntry, [])
  }

  const listSuccesses = vi.spyOn(store, 'listSuccesses')
  const billing = createBillingClient({ baseUrl: lost.endpoint, scope: lost.scope, journal: store })
  onTestFinished(() => billing.close())

  const control = await new ControlFinder(getInternals(billing).journal).find(lost, 'later', doubtEndMs)
  const reads = listSuccesses.mock.calls.reduce((sum, [, limit]) => sum + limit, 0)
  return { index: control && Number(control.key), reads }
}

test('finds the only sale, if it is the last success', async () => {
  const { index, reads } = await findControl(BACKLOG + 1, (one) => one === BACKLOG)

  expect(index).toBe(BACKLOG)
  expect(reads).toBeLessThan(BACKLOG / 2)
})

test('finds an early sale instead of the newest, which an index that lags would lack', async () => {
  const { index, reads } = await findControl(2 * BACKLOG, (one) => one >= BACKLOG / 2)

  expect(index).toBeGreaterThanOrEqual(BACKLOG / 2)
  expect(index).toBeLessThan(BACKLOG)
  expect(reads).toBeLessThan(BACKLOG / 2)
})
