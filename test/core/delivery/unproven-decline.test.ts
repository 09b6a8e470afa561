/** A decline after a 503 proves nothing, because the first attempt may have paid. The server's look-up can tell. */
import { standard } from 'billonce'
import type { BillingClient, StandardLookUp } from 'billonce'
import { describe, expect, onTestFinished, test } from 'vitest'
import { HOUR_MS, MINUTE_MS } from '../../../src/core/util/time.ts'
import { casesOfRun } from '../../support/length.ts'
import { advanceTime, coffee, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const byKey: StandardLookUp = { path: ({ key }) => `v1/payments/${key}` }
const finds = (status: string) => async () => Response.json({ id: 'pay_1', status })

/** The first request gets a 503, and every retry is declined. */
function openShop(respondToLookUp: () => Promise<Response>, lookUp = byKey) {
  const server = { posts: 0 }
  const results: string[] = []
  const record = ({ status }: { status: string }) => void results.push(status)
  const { billing } = setUp({
    client: {
      dialect: standard({ lookUp }),
      operationIds: 'local',
      onSettled: { charge: record, credits: record },
      async fetch(_, init) {
        if (init?.method === 'GET') return await respondToLookUp()

        server.posts += 1
        return Response.json({ error: { code: 'no' } }, { status: server.posts === 1 ? 503 : 402 })
      },
    },
  })
  billing.start()
  onTestFinished(() => billing.close({ withinMs: 0 }))
  return { billing, server, results }
}

// A failure counts only if the last attempt is two minutes old. A card is paused for that long sooner than credits are.
describe.each([
  ['a charge', 10, (billing: BillingClient) => billing.charge(coffee, order)],
  ['a spend of credits', 30, (billing: BillingClient) => billing.consumeCredits({ amount: 5 }, order)],
])('%s', (_, minutes, buy) => {
  test.each([
    ['declined', 'rejected'],
    ['succeeded', 'succeeded'],
  ])(`that the look-up shows as %s is settled within ${minutes} minutes`, async (status, result) => {
    const { billing, results } = openShop(finds(status))

    await settled(buy(billing))
    await advanceTime(minutes * MINUTE_MS)

    expect(results).toEqual([result])
  })

  test.each(
    casesOfRun([
      ['finds nothing', async () => Response.json({ error: { code: 'not_found' } }, { status: 404 })],
      ['fails', () => Promise.reject(new TypeError('fetch failed'))],
      ['hangs', () => new Promise<Response>(() => {})],
    ]),
  )('stays open, and is retried, if the look-up %s', { tags: 'full' }, async (_, respond) => {
    const { billing, results, server } = openShop(respond)

    await settled(buy(billing))
    const { posts } = server
    await advanceTime(2 * HOUR_MS)

    expect(results).toEqual([])
    expect(server.posts).toBeGreaterThan(posts)
  })
})

test('does not trust a look-up whose path could find another payment', async () => {
  const { billing, results } = openShop(finds('declined'), { path: () => 'v1/payments/latest' })

  await settled(billing.charge(coffee, order))
  await advanceTime(2 * HOUR_MS)

  expect(results).toEqual([])
})

test("does not take the first card's failure for that of the second", async () => {
  const byOrder: StandardLookUp = { path: ({ operationId }) => `v1/orders/${operationId}` }
  const { billing, results, server } = openShop(finds('declined'), byOrder)
  await settled(billing.charge(coffee, order))
  await advanceTime(10 * MINUTE_MS)
  expect(results, 'the first card').toEqual(['rejected'])

  server.posts = 0
  await settled(billing.charge({ ...coffee, paymentMethod: 'pm_2' }, { ...order, tryAgain: true }))
  await advanceTime(2 * HOUR_MS)

  expect(await billing.find({ kind: 'charge', ...order })).toMatchObject({ revision: 2, status: 'unknown' })
})

test('does not take a decline for final while the first request may still be running', async () => {
  let status = 'declined'
  const { billing, results } = openShop(() => finds(status)())

  await settled(billing.charge(coffee, order))
  await advanceTime(MINUTE_MS)
  expect(results).toEqual([])

  status = 'succeeded'
  await advanceTime(10 * MINUTE_MS)
  expect(results).toEqual(['succeeded'])
})

test('lets the next card pay after the look-up has shown a decline', async () => {
  const { billing, server } = openShop(finds('declined'))
  await settled(billing.charge(coffee, order))
  await advanceTime(10 * MINUTE_MS)
  const { posts } = server

  const next = await settled(billing.charge({ ...coffee, paymentMethod: 'pm_2' }, { ...order, tryAgain: true }))

  expect(next.revision).toBe(2)
  expect(server.posts).toBe(posts + 1)
})
