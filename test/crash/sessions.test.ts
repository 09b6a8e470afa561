/** Kills a server while it creates a payment session, and restarts it on its SQLite journal. */
import { describe, expect, test } from 'vitest'
import { SOON } from './checkout-setup.ts'
import { openShop, testPrunedSessions } from './sessions-setup.ts'

const MOMENTS = ['before the request arrives', 'before the response', 'after the response'] as const

// Mollie has idempotency keys, and Razorpay has none.
describe.each(['razorpay', 'mollie'] as const)('%s', (name) => {
  describe.each(MOMENTS)('killed %s', (moment) => {
    /** Without keys, the request is not resent. The session that it may have created is lost. */
    const isLost = name === 'razorpay' && moment !== 'after the response'
    const tags = moment === 'before the response' && name === 'razorpay' ? [] : ['full']

    async function crash(callsStart: boolean) {
      const shop = await openShop(name)
      const { provider, parcels, handedOut, listStored } = shop
      const doomed = await shop.start({ callsStart, diesAfterResponse: moment === 'after the response' })
      if (moment !== 'after the response')
        provider.nextPosts.push(async (forward) => {
          const response = moment === 'before the response' ? forward() : Response.json({})
          await doomed.kill()
          return response
        })
      await expect(doomed.click('click-1')).rejects.toThrow('fetch failed')
      expect(await doomed.exited).toEqual([null, 'SIGKILL'])
      expect(provider.payments).toHaveLength(moment === 'before the request arrives' ? 0 : 1)
      const server = await shop.start({ callsStart })

      /** The customer clicks, gets a stored session, and pays in it. */
      const finish = async (): Promise<void> => {
        const response = await server.click('click-2')
        const { id } = provider.latest
        const lost = isLost ? ['rejected'] : []
        expect(response).toBe(`session ${id}`)
        expect(await listStored()).toEqual([...lost, `accepted ${id}`])
        expect(provider.payments).toHaveLength(isLost && moment === 'before the response' ? 2 : 1)

        provider.pay()
        expect(await server.sendWebhook()).toBe('succeeded')
        expect(await server.click('click-1')).toBe('200 succeeded')

        const stored = await listStored()

        expect(parcels).toEqual([id])
        expect([...handedOut]).toEqual([id])
        expect(stored).toEqual([...lost, `succeeded ${id}`])
      }
      return { server, listStored, finish }
    }

    test('a repeated try ends, and the next click gets a session', { tags }, async () => {
      const { server, finish } = await crash(false)
      expect(await server.click('click-1')).toMatch(isLost ? '422 not-possible' : /^session /)
      await finish()
    })

    test('a click on another device gets a session', { tags: 'full' }, async () => {
      const { finish } = await crash(false)
      await finish()
    })

    test('start() ends the request without a page', { tags: 'full' }, async () => {
      const { listStored, finish } = await crash(true)
      await expect.poll(listStored, SOON).toEqual([expect.stringMatching(isLost ? 'rejected' : 'accepted')])
      await finish()
    })
  })

  describe.each(['before the look-up', "before the look-up's response"])(
    'killed after the customer has paid, %s',
    (moment) => {
      test.each(['start()', 'the return page', 'the webhook'])('%s ships once', { tags: 'full' }, async (finder) => {
        const { provider, parcels, start, listAlerts, listStored } = await openShop(name)
        const doomed = await start()
        expect(await doomed.click('click-1')).toMatch(/^session /)
        const { id } = provider.latest
        provider.pay()
        if (moment === 'before the look-up') await doomed.kill()
        else {
          provider.onGet = (forward) => doomed.kill().then(forward)
          await expect(doomed.sendWebhook()).rejects.toThrow('fetch failed')
          provider.onGet = undefined
        }
        const stored = await listStored()

        expect(parcels).toEqual([])
        expect(stored).toEqual([`accepted ${id}`])

        const server = await start({ callsStart: finder === 'start()' })
        if (finder === 'the return page') expect(await server.find()).toBe('200 succeeded')
        if (finder === 'the webhook') expect(await server.sendWebhook()).toBe('succeeded')
        await expect.poll(() => parcels, SOON).toEqual([id])
        expect(await server.click('click-2')).toBe('200 succeeded')
        expect(await server.sendWebhook()).toBe('succeeded')

        const alerts = await listAlerts()

        expect(parcels).toEqual([id])
        expect(provider.posts).toHaveLength(1)
        expect(alerts).toEqual([])
      })
    },
  )
})

describe('on SQLite', () => {
  testPrunedSessions(() => openShop('mollie'))
})
