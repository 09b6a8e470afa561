/** Two server processes hand out a provider's payment sessions, and share a journal in PostgreSQL. */
// @module-tag full
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, onTestFinished, test } from 'vitest'
import { casesOfRun, isFull } from '../support/length.ts'
import { newDatabase } from '../support/postgres.ts'
import { SOON } from './checkout-setup.ts'
import { AMOUNT, openShop, ORDER, testPrunedSessions } from './sessions-setup.ts'
import type { SessionProvider } from './programs/session-routes.ts'

const OTHER_AMOUNT = 6100
const ORDERS = Array.from({ length: isFull ? 6 : 2 }, (_, index) => `order-${index}`)
const DEVICES = [0, 1, 2, 3]

async function openShopOnPostgres(name: SessionProvider['name']) {
  const database = await newDatabase()
  onTestFinished(() => database.stop())
  return await openShop(name, database.url)
}

describe.each(casesOfRun(['razorpay', 'mollie'] as const))('%s', (name) => {
  async function setUp() {
    const shop = await openShopOnPostgres(name)
    const servers = await Promise.all([shop.start({ callsStart: true }), shop.start()])
    // A slow provider keeps the first request open while the other clicks arrive.
    shop.provider.onPost = (forward) => sleep(50).then(forward)
    let clicks = 0
    /** Several devices click at each server at once, all with different keys. Resolves to the distinct responses. */
    const clickAll = async (order: string, amount: number): Promise<string[]> => {
      const responses = servers.flatMap(({ click }) => DEVICES.map(() => click(`click-${clicks++}`, { order, amount })))
      return [...new Set(await Promise.all(responses))]
    }
    const listSessions = (order: string, amount: number): string[] =>
      shop.provider
        .findByOrder(order)
        .filter((session) => session.amount === amount)
        .map(({ id }) => `session ${id}`)
    return { ...shop, servers, clickAll, listSessions }
  }

  test('racing clicks get one session for each price, also after the cart has changed back', async () => {
    const { provider, amounts, clickAll, listSessions, listAlerts } = await setUp()

    await Promise.all(
      ORDERS.map(async (order) => {
        for (const amount of [AMOUNT, OTHER_AMOUNT, AMOUNT]) {
          amounts.set(order, amount)
          const responses = await clickAll(order, amount)
          expect(responses).toEqual(listSessions(order, amount))
        }
      }),
    )
    expect(provider.posts).toHaveLength(2 * ORDERS.length)
    expect(await listAlerts()).toEqual([])
  })

  test('a cart that changes during the clicks gets one session for each price', async () => {
    const { provider, amounts, handedOut, clickAll, listSessions, listStored } = await setUp()
    const prices = [AMOUNT, OTHER_AMOUNT]

    await Promise.all(
      ORDERS.map(async (order, index) => {
        const racing: Promise<string[]>[] = []
        for (const amount of [...prices, ...prices, ...prices]) {
          amounts.set(order, amount)
          racing.push(clickAll(order, amount))
          await sleep(15 * index)
        }
        // A click whose price is out of date gets the present price's session, if there is one.
        for (const response of (await Promise.all(racing)).flat())
          expect(response).toMatch(/^session |^422 price-changed$/)
        for (const amount of prices) {
          amounts.set(order, amount)
          const responses = await clickAll(order, amount)
          expect(responses).toEqual(listSessions(order, amount))
        }
      }),
    )
    expect(provider.posts).toHaveLength(2 * ORDERS.length)
    expect((await listStored()).toSorted()).toEqual([...handedOut].map((id) => `accepted ${id}`).toSorted())
  })

  test('paying an old and a new session runs the handler for both, and raises paid-twice', async () => {
    const { provider, amounts, parcels, servers, start, clickAll, listAlerts } = await setUp()

    for (const order of ORDERS) {
      await clickAll(order, AMOUNT)
      amounts.set(order, OTHER_AMOUNT)
    }
    await Promise.all(
      ORDERS.map(async (order, index) => {
        await clickAll(order, OTHER_AMOUNT)
        const sendWebhooks = async (): Promise<void> =>
          expect(await Promise.all(servers.map(({ sendWebhook }) => sendWebhook(order)))).toEqual([
            'succeeded',
            'succeeded',
          ])
        // The customer pays the old session first or last, and the webhooks arrive after each payment or after both.
        const sessions = provider.findByOrder(order)
        for (const session of index % 2 === 0 ? sessions : sessions.toReversed()) {
          provider.pay(session)
          if (index < ORDERS.length / 2) await sendWebhooks()
        }
        await sendWebhooks()
      }),
    )
    expect(provider.charges).toHaveLength(2 * ORDERS.length)

    // A server that finds the other one running this order's handler leaves the second payment to the next scan. A new
    // server makes that scan at once.
    await start({ callsStart: true })
    await expect.poll(() => parcels.toSorted(), SOON).toEqual(provider.charges.map(({ id }) => id).toSorted())
    expect(await listAlerts()).toEqual(ORDERS.map(() => 'paid-twice'))
  })

  test('the other server hands out a session after one was killed before the response', async () => {
    const { provider, parcels, handedOut, start } = await openShopOnPostgres(name)

    const [first, second] = await Promise.all([start(), start()])
    provider.nextPosts.push((forward) => first.kill().then(forward))
    await expect(first.click('click-1')).rejects.toThrow('fetch failed')
    expect(await second.click('click-1')).toMatch(name === 'razorpay' ? '422 not-possible' : /^session /)

    const response = await second.click('click-2')
    const { id } = provider.latest
    expect(response).toBe(`session ${id}`)

    provider.pay()
    expect(await second.sendWebhook(ORDER)).toBe('succeeded')
    expect(parcels).toEqual([id])
    expect([...handedOut]).toEqual([id])
  })
})

describe('on PostgreSQL', () => {
  testPrunedSessions(() => openShopOnPostgres('mollie'))
})
