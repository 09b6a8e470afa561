/** The ID of a notice, and an `onDeclined` that falls back to another card. */
import { memoryJournal } from 'billonce'
import type { InvoiceDecline } from 'billonce/invoices'
import { describe, expect, test } from 'vitest'
import { DAY_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { advanceTime, virtualTime } from '../support/world.ts'
import { ID, Shop } from './shop.ts'

virtualTime()

function openShop(react: (decline: InvoiceDecline) => unknown = () => {}) {
  const notices: InvoiceDecline[] = []
  const shop = new Shop({ table: { onDeclined: (_id, decline) => (notices.push(decline), react(decline)) } })
  const countIds = (): number => new Set(notices.map(({ noticeId }) => noticeId)).size
  return { shop, notices, countIds }
}

describe('noticeId', () => {
  test('is the same in each nightly job for an invoice without a card', async () => {
    const { shop, notices, countIds } = openShop()
    const client = shop.openClient()
    shop.update({ paymentMethod: null })

    for (let night = 0; night < 4; night += 1) {
      await shop.wait(shop.invoices.collect(client, ID))
      await advanceTime(DAY_MS)
    }

    expect(notices).toHaveLength(4)
    expect(countIds()).toBe(1)
  })

  test('is the same when onDeclined runs again after an error', async () => {
    const { shop, notices, countIds } = openShop(() => notices.length > 1 || Promise.reject(new Error('Busy')))
    shop.update({ paymentMethod: 'bad' })

    await shop.job()
    await shop.work(1)

    expect(notices).toHaveLength(2)
    expect(countIds()).toBe(1)
  })

  test('is new for each decline, and each time that a card which was tried is removed', async () => {
    const { shop, notices, countIds } = openShop()
    shop.api.declines.set('bad-too', 'insufficient_funds')

    for (const paymentMethod of [null, 'bad', 'bad-too', null, 'limited', null, 'limited', null]) {
      shop.api.fault = paymentMethod === 'limited' ? 429 : undefined
      shop.update({ paymentMethod })
      const before = countIds()
      await shop.job()
      await shop.work(0.5)

      expect(countIds() - before, `${paymentMethod} after ${before}`).toBe(paymentMethod === 'limited' ? 0 : 1)
    }
    expect(notices.filter(({ code }) => code !== 'no-card')).toMatchObject([{ declines: 1 }, { declines: 1 }])
  })

  test.for([null, 'bad'])('differs between invoices and scopes, for the card %s', async (paymentMethod) => {
    const { shop, countIds } = openShop()
    shop.update({ paymentMethod })
    const collect = (id: string) => shop.run((billing) => shop.invoices.collect(billing, id))

    await collect('inv-1')
    await collect('inv-2')
    await shop.restart({ scope: 'other/test' })
    await collect('inv-1')

    expect(countIds()).toBe(3)
  })

  test("repeats after a lost journal, even for another card's decline", async () => {
    const { shop, notices, countIds } = openShop()
    shop.update({ paymentMethod: 'bad' })
    await shop.job({})

    await shop.restart({ journal: memoryJournal() })
    shop.api.forgetKeys()
    shop.update({ paymentMethod: 'bad-too' })
    await shop.job({})

    expect(notices).toHaveLength(2)
    expect(countIds()).toBe(1)
  })
})

describe('an onDeclined that stores the next card or null, and collects again', () => {
  const WAYS: Record<string, (collect: (background: boolean) => Promise<unknown>) => unknown> = {
    'at once': (collect) => collect(false),
    'in the background': (collect) => collect(true),
    'in a job': (collect) => setTimeout(() => void collect(true), 100),
    'in two jobs': (collect) => [100, 2000].map((ms) => setTimeout(() => void collect(true), ms)),
    'in a job of a long queue': (collect) => setTimeout(() => void collect(true), 5 * MINUTE_MS),
  }

  function openWithCards(way: string, ...cards: string[]) {
    const opened = openShop(() => {
      if (notices.length > 20) return undefined
      shop.update({ paymentMethod: cards.shift() ?? null, mayRetryAt: new Date(Date.now()) })
      return WAYS[way]!((background) => shop.invoices.collect(shop.client, ID, { background }))
    })
    const { shop, notices }: ReturnType<typeof openShop> = opened
    shop.update({ paymentMethod: cards.shift() ?? null })
    return opened
  }

  describe.for(Object.keys(WAYS))('%s', (way) => {
    test('charges the third card', async () => {
      const { shop } = openWithCards(way, 'bad', 'bad-too', 'good')

      await shop.job()
      await shop.work()

      expect(shop.api.presented).toEqual(['bad', 'bad-too', 'good'])
      expect(shop.calls).toEqual(['paid'])
      expect(await shop.listAlerts()).toEqual([])
    })

    test.for([[[]], [['bad', 'bad-too']]] as const)('ends after the cards %j', async ([cards]) => {
      const { shop, notices, countIds } = openWithCards(way, ...cards)

      await shop.job()
      await shop.work(30)

      expect(shop.api.presented).toEqual(cards)
      expect(notices.slice(cards.length).map(({ code }) => code)).toEqual(['no-card', 'no-card'])
      expect(countIds()).toBe(cards.length + 1)
      expect(await shop.listAlerts()).toEqual([])
    })
  })

  test('queues five jobs a minute at most while its mail fails, and gives the notice afterwards', async () => {
    let [isDown, jobs, mails] = [true, 0, 0]
    const runJob = (retryMs = 5000): void =>
      void shop.invoices.collect(shop.client, ID).catch(() => setTimeout(runJob, retryMs, 2 * retryMs))
    const { shop }: ReturnType<typeof openShop> = openShop(() => {
      if ((jobs += 1) < 1000) setTimeout(runJob, 100)
      if (isDown) throw new Error('Busy')
      mails += 1
    })
    shop.update({ paymentMethod: null })

    runJob()
    await advanceTime(5 * MINUTE_MS)
    expect(jobs).toBeLessThanOrEqual(25)

    isDown = false
    await advanceTime(30 * MINUTE_MS)
    const jobsAtEnd = jobs
    await advanceTime(30 * MINUTE_MS)

    expect(mails).toBeGreaterThan(0)
    expect(jobs).toBe(jobsAtEnd)
  })

  test('ends after a decline in the checkout, if it changes nothing', async () => {
    const { shop, notices } = openShop((): unknown => notices.length > 20 || shop.invoices.collect(shop.client, ID))
    shop.update({ paymentMethod: 'bad' })
    await shop.visitCheckout('bad')

    await shop.job()

    expect(notices).toHaveLength(2)
  })
})

describe('a job that is no loop', () => {
  test('leaves out only the third notice in a row, and only for ten seconds', async () => {
    const { shop, notices } = openShop()
    shop.update({ paymentMethod: null })

    const counts = []
    for (let job = 0; job < 4; job += 1) {
      await shop.job()
      counts.push(notices.length)
      await advanceTime(10_000)
    }

    expect(counts).toEqual([1, 2, 2, 3])
  })

  test('fails each time that onDeclined does', async () => {
    const { shop } = openShop(() => Promise.reject(new Error('Busy')))
    shop.update({ paymentMethod: null })

    for (let job = 0; job < 8; job += 1) await expect(shop.job()).rejects.toThrow('Busy')
  })

  test("gives its notice in each of the application's tests, which have their own journals in memory", async () => {
    const { shop, notices } = openShop()
    shop.update({ paymentMethod: null })

    for (let run = 0; run < 4; run += 1) {
      await shop.restart({ journal: memoryJournal() })
      await shop.job()
    }

    expect(notices).toHaveLength(4)
  })
})
