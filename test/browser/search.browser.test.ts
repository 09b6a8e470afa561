/** A phone app that bills trips, with IndexedDB and an API that has a search by operation ID. */
import { cleanup, renderHook } from '@testing-library/react'
import { createBillingClient } from 'billonce'
import type { BillingClient } from 'billonce'
import { findAlerts } from 'billonce/admin'
import { createWaitingStore, describeOperationState } from 'billonce/browser'
import { useOperation } from 'billonce/react'
import { beforeEach, expect, onTestFinished, test, vi } from 'vitest'
import { HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { describeSearchApi, SearchApi } from '../cli/search-api.ts'
import { newName, openJournal } from '../journals/indexeddb/support.ts'
import { gate } from '../support/gate.ts'

const realSetTimeout = setTimeout

beforeEach(() => {
  const toFake = ['setTimeout', 'clearTimeout', 'Date', 'performance'] as const
  vi.useFakeTimers({ toFake: [...toFake], shouldAdvanceTime: true, advanceTimeDelta: 5 })
  return () => {
    cleanup()
    vi.useRealTimers()
  }
})

/** Runs the timers in small steps, because IndexedDB takes real time, and must not seem to time out. */
async function advanceUntil(isDone: () => boolean): Promise<void> {
  const untilMs = Date.now() + 10 * MINUTE_MS
  while (!isDone()) {
    if (Date.now() > untilMs) expect.fail(`Still false: ${String(isDone)}`)
    await vi.advanceTimersByTimeAsync(500)
    await new Promise((resolve) => realSetTimeout(resolve, 1))
  }
}

const recordTrip = (billing: BillingClient, operationId: string) =>
  billing.recordUsage({ meter: 'km', quantity: 12 }, { operationId })

class Phone {
  readonly api = new SearchApi()
  /** Writes wait for this before they reach the API. */
  gate: Promise<void> | undefined
  readonly #database = newName()

  launch(): BillingClient {
    const billing = createBillingClient({
      baseUrl: 'https://billing.test/',
      scope: 'rider_42/test',
      credentials: { authorization: 'Bearer t' },
      dialect: describeSearchApi(),
      journal: openJournal(this.#database),
      operationIds: 'local',
      retry: { maxAttempts: 1 },
      fetch: async (input, init) => {
        const request = new Request(input, init)
        if (request.method === 'POST') await this.gate
        return await this.api.fetch(request)
      },
    })
    onTestFinished(() => billing.close())
    billing.start()
    return billing
  }

  /** The first trip is billed. The second meets the fault, and the app is then closed for longer than a key lasts. */
  async loseTrip(fault: SearchApi['fault'], { stallsSearch = false } = {}): Promise<void> {
    const billing = this.launch()
    await recordTrip(billing, 'trip-1')
    vi.setSystemTime(Date.now() + HOUR_MS)

    if (stallsSearch) this.api.stall()
    this.api.fault = fault
    await recordTrip(billing, 'trip-2')
    await billing.close()

    this.api.fault = undefined
    vi.setSystemTime(Date.now() + 30 * HOUR_MS)
  }
}

/** What the waiting list and a component show for the second trip. */
function watchTrip(billing: BillingClient): () => string {
  const waiting = createWaitingStore(billing)
  onTestFinished(waiting.subscribe(() => {}))
  const { result } = renderHook(() => useOperation(billing, 'usage', { operationId: 'trip-2', subject: 'km' }))

  return () => {
    const { phase, writes } = waiting.getState()
    const listed = writes.find(({ operationId }) => operationId === 'trip-2')?.status ?? 'unlisted'
    return `${phase === 'known' ? listed : phase}, ${describeOperationState(result.current.state).status}`
  }
}

test('bills a lost trip after the next one, and shows each step without a reload', async () => {
  const phone = new Phone()
  await phone.loseTrip(503)

  const billing = phone.launch()
  const getShown = watchTrip(billing)
  await advanceUntil(() => getShown() === 'stuck, stuck' && phone.api.searched.length > 0)

  expect(await findAlerts(billing)).toMatchObject([{ reason: 'unknown', operationId: 'trip-2' }])

  const { opened, open } = gate()
  await recordTrip(billing, 'trip-3')
  phone.gate = opened
  await advanceUntil(() => getShown() === 'saved, checking')
  open()
  await advanceUntil(() => getShown() === 'unlisted, succeeded')

  expect(phone.api.listBilled('trip-2')).toHaveLength(1)
  expect(await findAlerts(billing, { olderThanMs: 0 })).toEqual([])
})

test('finds a trip whose response was cut off, and does not send it again', async () => {
  const phone = new Phone()
  await phone.loseTrip('billed')

  const billing = phone.launch()
  const getShown = watchTrip(billing)
  await recordTrip(billing, 'trip-3')
  await advanceUntil(() => getShown() === 'unlisted, succeeded')

  expect(phone.api.listBilled('trip-2')).toHaveLength(1)
  expect(await findAlerts(billing, { olderThanMs: 0 })).toEqual([])
})

test('keeps the alert of a trip that a stalled search does not list', async () => {
  const phone = new Phone()
  await phone.loseTrip('billed', { stallsSearch: true })

  const billing = phone.launch()
  const getShown = watchTrip(billing)
  await recordTrip(billing, 'trip-3')
  await advanceUntil(() => phone.api.searched.includes('trip-3'))
  await billing.resume()
  await advanceUntil(() => getShown() === 'stuck, stuck')

  expect(phone.api.listBilled('trip-2')).toHaveLength(1)
  expect(await findAlerts(billing)).toMatchObject([{ reason: 'unknown', operationId: 'trip-2' }])
})
