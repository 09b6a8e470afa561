// @module-tag full
/** One customer who is over quota does not keep the others in the backoff of an outage. */
import { createBillingClient, memoryJournal } from 'billonce'
import { expect, test } from 'vitest'
import { advanceTime, BASE_URL, SCOPE, settled, virtualTime } from '../../support/world.ts'

virtualTime()

test.each([
  ['a restart', 429, 0],
  ['a restart', 503, 0],
  ['an outage', 429, 30],
])('the other customers keep up after %s beside one who always gets %i', async (_, status, outageSeconds) => {
  const billedAtSeconds = new Map<number, number>()
  let second = 0
  const fetch: typeof globalThis.fetch = async (input, init) => {
    const { customer, quantity } = (await new Request(input, init).json()) as { customer: string; quantity: number }
    if (second < outageSeconds) return new Response(null, { status: 503 })
    if (customer === 'cus_over_quota') return Response.json({ error: { code: 'quota_exceeded' } }, { status })
    billedAtSeconds.set(quantity, second)
    return Response.json({ id: `op_${quantity}` })
  }
  const options = { baseUrl: BASE_URL, scope: SCOPE, journal: memoryJournal(), fetch, operationIds: 'local' } as const
  const old = createBillingClient({ ...options, retry: { maxAttempts: 1 } })
  for (let job = 0; job < 5; job += 1)
    await settled(
      old.recordUsage({ meter: 'chat', quantity: 1, customer: 'cus_over_quota' }, { operationId: `old-${job}` }),
    )
  await settled(old.close())

  const billing = createBillingClient(options)
  billing.start()
  // The retries for the customer who is over quota are the first requests.
  await advanceTime(5000)
  for (second = 1; second <= 240; second += 1) {
    const customer = second % 20 === 0 ? 'cus_over_quota' : 'cus_1'
    await billing.recordUsage(
      { meter: 'chat', quantity: second, customer },
      { operationId: `job-${second}`, background: true },
    )
    await advanceTime(1000)
  }
  await settled(billing.close())
  const delays = Array.from({ length: 180 }, (_, index) => index + 1)
    .filter((event) => event % 20 !== 0)
    .map((event) => (billedAtSeconds.get(event) ?? Infinity) - event)
  expect(Math.max(...delays)).toBeLessThan(180)
})
