/** Two server processes with `checkoutRoutes` share a journal in PostgreSQL. No webhooks are delivered. */
// @module-tag full
import { expect, onTestFinished, test } from 'vitest'
import { isFull } from '../support/length.ts'
import { newDatabase } from '../support/postgres.ts'
import { repeatWhileChecking, SOON, startProvider, startServer } from './checkout-setup.ts'

const TOKENS = ['tok_ok', 'tok_declined', 'tok_3ds']
const ORDER = 'order-991'

async function setUp() {
  const database = await newDatabase()
  onTestFinished(() => database.stop())
  const provider = await startProvider()
  const start = (callsStart: boolean) => startServer({ providerUrl: provider.url, database: database.url, callsStart })
  return { provider, start }
}

test('the same try at both servers makes one payment, and both report it', async () => {
  const { provider, start } = await setUp()

  const servers = await Promise.all([start(true), start(false)])
  const results = { tok_ok: '200 succeeded', tok_declined: '402 insufficient_funds', tok_3ds: '200 requires_action' }
  for (let round = 0; round < 15; round += 1) {
    for (const [token, result] of Object.entries(results)) {
      const responses = servers.map(({ pay }) => repeatWhileChecking(() => pay(`${token}-${round}`, token)))
      expect(await Promise.all(responses)).toEqual([result, result])
    }
  }
  expect(provider.payments).toHaveLength(45)
  await expect.poll(() => provider.parcels.toSorted(), SOON).toEqual(provider.listCharges().toSorted())
})

test('racing tries charge and ship each order once, and a paid order never gets a 402 or 422', async () => {
  const { provider, start } = await setUp()
  const servers = await Promise.all([start(true), start(false)])
  const orders: string[] = []

  /** Sends one click to both servers at once, as when the page retries behind a load balancer. */
  const click = (order: string, token: string, key: string): Promise<string[]> =>
    Promise.all(
      servers.map(({ pay }) =>
        repeatWhileChecking(async () => {
          const wasPaid = provider.listCharges().includes(order)
          const response = await pay(order, token, key)
          const mayDecline = !wasPaid && token !== 'tok_ok'
          expect(response, order).toMatch(mayDecline ? /^(200|402|503 checking)/ : /^(200|503 checking)/)
          if (response === '200 succeeded') expect(provider.listCharges()).toContain(order)
          return response
        }),
      ),
    )

  /** Each device sends its card twice. In between, the confirmation at the bank races the other device's cancel. */
  const race = async (order: string, tokens: readonly string[], isConfirmed: boolean): Promise<void> => {
    orders.push(order)
    await Promise.all(
      tokens.map(async (token, device) => {
        await click(order, token, `device-${device}`)
        if (isConfirmed) provider.confirm(order)
        await click(order, token, `device-${device}`)
      }),
    )
    const paid = ['200 succeeded', '200 succeeded']
    await expect.poll(() => click(order, 'tok_ok', 'last'), SOON).toEqual(paid)
    // A challenge that was left open beside the payment would now charge the customer again.
    provider.confirm(order)
    for (const [device, token] of tokens.entries()) expect(await click(order, token, `device-${device}`)).toEqual(paid)
  }

  const pairs = TOKENS.flatMap((first) => TOKENS.map((second) => [first, second]))
  for (let round = 0; round < (isFull ? 8 : 2); round += 1)
    await Promise.all(pairs.map((tokens) => race(`${round}-${tokens.join('-')}`, tokens, round % 2 === 0)))
  expect(provider.listCharges().toSorted()).toEqual(orders.toSorted())
  await expect.poll(() => provider.parcels.toSorted(), SOON).toEqual(orders.toSorted())
})

test('the other server finishes the try of one that was killed before the response', async () => {
  const { provider, start } = await setUp()

  const [first, second] = await Promise.all([start(false), start(false)])
  void provider.dropNext('response').then(first.kill)
  await expect(first.pay(ORDER, 'tok_ok')).rejects.toThrow('fetch failed')
  expect(await second.pay(ORDER, 'tok_declined', 'click-2')).toMatch(/^(200 succeeded|503 checking)/)
  expect(await second.pay(ORDER, 'tok_ok')).toBe('200 succeeded')
  await expect.poll(() => provider.parcels, SOON).toEqual([ORDER])
  expect(provider.payments).toHaveLength(1)
})

test('start() finds a challenge that the other server stored before', async () => {
  const { provider, start } = await setUp()
  const other = await start(false)
  expect(await other.pay(ORDER, 'tok_3ds')).toBe('200 requires_action')
  provider.confirm(ORDER)
  await start(true)
  await expect.poll(() => provider.parcels, SOON).toEqual([ORDER])
})

test('a running start() finds the challenge of the other server within two minutes', { tags: 'long' }, async () => {
  const { provider, start } = await setUp()
  const running = await start(true)

  await running.find(ORDER)
  const other = await start(false)
  expect(await other.pay(ORDER, 'tok_3ds')).toBe('200 requires_action')

  await other.kill()
  provider.confirm(ORDER)
  await expect.poll(() => provider.parcels, { timeout: 120_000 }).toEqual([ORDER])
})
