/** Under `start()`, a meter or a customer that always fails does not hold up the other usage. */
import { createBillingClient, memoryJournal } from 'billonce'
import { expect, test, vi } from 'vitest'
import { MINUTE_MS } from '../../../src/core/util/time.ts'
import { BASE_URL, SCOPE, settled, virtualTime } from '../../support/world.ts'

virtualTime()

interface Usage {
  readonly meter: string
  readonly customer: string
}

/** Starts a worker whose server responds to the bad events with 429, and bills the others. */
function startWorker(isBad: (usage: Usage) => boolean) {
  const recordedAtMs: number[] = []
  const waitsMs: number[] = []
  const fetch: typeof globalThis.fetch = async (url, init) => {
    const usage = (await new Request(url, init).json()) as Usage & { quantity: number }
    if (isBad(usage)) return new Response(null, { status: 429 })

    waitsMs.push(Date.now() - recordedAtMs[usage.quantity - 1]!)
    return Response.json({ id: `use_${usage.quantity}` })
  }
  const billing = createBillingClient({ baseUrl: BASE_URL, scope: SCOPE, journal: memoryJournal(), fetch })
  billing.start()

  return {
    record: async (usage: Usage): Promise<void> => {
      const quantity = recordedAtMs.push(Date.now())
      await billing.recordUsage({ ...usage, quantity }, { operationId: `job-${quantity}`, background: true })
    },
    /** Runs for a while longer, and returns how long each billed event has waited. */
    stopAfter: async (ms: number): Promise<number[]> => {
      await vi.advanceTimersByTimeAsync(ms)
      await settled(billing.close())
      return waitsMs
    },
  }
}

test('bills a steady flow within a minute beside a meter that is over its quota', { tags: 'full' }, async () => {
  const worker = startWorker(({ meter }) => meter === 'tokens')

  for (let n = 0; n < 600; n += 1) {
    await worker.record({ meter: n % 30 === 5 ? 'pages' : 'tokens', customer: `cus_${n % 200}` })
    await vi.advanceTimersByTimeAsync(3000)
  }
  const waitsMs = await worker.stopAfter(MINUTE_MS)

  expect(waitsMs).toHaveLength(20)
  expect(Math.max(...waitsMs)).toBeLessThan(MINUTE_MS)
})

// A limit in docs/reference/limits.md. Once the backoff has ended, the backlog is sent in order, with a pause for each 429.
test.each([
  { good: 20, minutes: 10 },
  { good: 200, minutes: 70 },
])(
  'bills $good of 600 queued events within $minutes minutes if the others are over quota',
  { tags: 'full' },
  async ({ good, minutes }) => {
    const worker = startWorker(({ meter }) => meter === 'tokens')

    for (let n = 1; n <= 600; n += 1)
      await worker.record({ meter: n % (600 / good) === 0 ? 'pages' : 'tokens', customer: `cus_${n % 200}` })

    expect(await worker.stopAfter(minutes * MINUTE_MS)).toHaveLength(good)
  },
)

test('prefers another customer to another meter of a customer who always fails', async () => {
  const worker = startWorker(({ customer }) => customer === 'cus_bad')

  for (let n = 0; n < 600; n += 1) {
    const isGood = n % 30 === 5
    await worker.record(
      isGood
        ? { meter: 'pages', customer: `cus_${n}` }
        : { meter: n % 3 ? `meter-${n % 40}` : 'pages', customer: 'cus_bad' },
    )
    await vi.advanceTimersByTimeAsync(3000)
  }
  const waitsMs = await worker.stopAfter(MINUTE_MS)

  expect(waitsMs).toHaveLength(20)
  expect(Math.max(...waitsMs)).toBeLessThan(MINUTE_MS)
})
