/** `tokenCredentials` on the browser's own Web Locks, with virtual timers. */
import { tokenCredentials } from 'billonce'
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest'
import { MINUTE_MS } from '../../src/core/util/time.ts'

const LOCK = 'billonce:token'
const REFRESHED = { headers: { authorization: 'Bearer new' } }

beforeEach(() => void vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'setInterval', 'clearInterval'] }))
afterEach(() => {
  vi.useRealTimers()
  vi.restoreAllMocks()
})

/** Advances the clock, and lets the browser's lock manager catch up after each step. */
async function advanceTime(ms: number): Promise<void> {
  for (let passedMs = 0; passedMs < ms; passedMs += 10_000) {
    for (let round = 0; round < 10; round += 1) await navigator.locks.request('round-trip', () => {})
    await vi.advanceTimersByTimeAsync(10_000)
  }
}

/** Each tab has no token yet. A refresh takes 20 s. */
function setUp() {
  const refreshes = { total: 0, running: 0, mostAtOnce: 0 }

  function refreshInTab() {
    let token: string | undefined
    return tokenCredentials(async ({ forceRefresh }) => {
      if (!forceRefresh) return { scope: 'ada', token }

      refreshes.total += 1
      refreshes.mostAtOnce = Math.max(refreshes.mostAtOnce, (refreshes.running += 1))
      await new Promise((resolve) => setTimeout(resolve, 20_000))
      refreshes.running -= 1
      return { scope: 'ada', token: (token = 'new') }
    })({ scope: 'ada' })
  }

  return { refreshes, refreshInTab }
}

/** Takes the lock in a frame, and never releases it. */
async function holdInFrozenTab(): Promise<void> {
  const frame = document.body.appendChild(document.createElement('iframe'))
  onTestFinished(() => frame.remove())
  await new Promise((granted) => {
    frame.contentWindow!.navigator.locks.request(LOCK, () => new Promise(() => granted(true))).catch(() => {})
  })
}

test('refreshes without the lock if the browser denies it', async () => {
  const { refreshes, refreshInTab } = setUp()
  vi.spyOn(navigator.locks, 'request').mockRejectedValueOnce(new DOMException('Sandboxed', 'SecurityError'))

  const result = refreshInTab()
  await vi.advanceTimersByTimeAsync(MINUTE_MS)

  expect(await result).toMatchObject(REFRESHED)
  expect(refreshes.total).toBe(1)
})

test('tabs take the lock from a frozen tab after two minutes, and still take turns', async () => {
  const { refreshes, refreshInTab } = setUp()
  await holdInFrozenTab()

  const results = Promise.all([refreshInTab(), refreshInTab(), refreshInTab()])
  await advanceTime(110_000)
  const early = refreshes.total
  await advanceTime(2 * MINUTE_MS)

  expect(early).toBe(0)
  expect(refreshes).toEqual({ total: 3, running: 0, mostAtOnce: 1 })
  expect(await results).toMatchObject([REFRESHED, REFRESHED, REFRESHED])
})

test('a tab that loses the lock finishes its refresh, and starts no second one', async () => {
  const { refreshes, refreshInTab } = setUp()

  const result = refreshInTab()
  await advanceTime(10_000)
  await navigator.locks.request(LOCK, { steal: true }, () => {})
  await advanceTime(MINUTE_MS)

  expect(await result).toMatchObject(REFRESHED)
  expect(refreshes.total).toBe(1)
})
