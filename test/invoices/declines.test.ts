/** Who hears of an invoice that cannot be charged, and when its card is sent again. */
import { RevisionRefusedError } from 'billonce'
import type { BillingClient } from 'billonce'
import { deliverAll, DeliveryIncompleteError, recordEvidence } from 'billonce/admin'
import type { InvoiceDecline } from 'billonce/invoices'
import { expect, test } from 'vitest'
import { DAY_MS, HOUR_MS } from '../../src/core/util/time.ts'
import { advanceTime, virtualTime } from '../support/world.ts'
import { ID, REF, SCOPE, Shop } from './shop.ts'

virtualTime()

test.for([null, ''])('tells onDeclined of an invoice whose card is %o, and sends nothing', async (paymentMethod) => {
  const shop = new Shop()
  shop.update({ paymentMethod, customer: 'cus_1' })

  expect(await shop.job()).toBeUndefined()
  await shop.work()

  expect(shop.calls).toEqual(['declined no-card'])
  expect(shop.api.requests).toBe(0)
})

test('without onDeclined, a removed card fails the job, and raises an alert until the invoice is closed', async () => {
  const shop = new Shop({ table: { onDeclined: undefined } })
  shop.api.fault = 429
  await shop.job()
  shop.update({ paymentMethod: null })

  await expect(shop.job()).rejects.toThrow('pass onDeclined')
  shop.api.fault = undefined
  await shop.work()
  expect(await shop.listAlerts()).toEqual(['undelivered no-card'])

  shop.update({ status: 'uncollectible' })
  await shop.work()
  expect(await shop.listAlerts()).toEqual([])
  expect(shop.api.presented).toEqual([])
})

test('a card that is added days later waits for a job', { tags: 'full' }, async () => {
  const shop = new Shop({ table: { onDeclined: undefined } })
  shop.api.fault = 429
  await shop.job()
  shop.update({ paymentMethod: null })
  shop.api.fault = undefined
  await shop.work(25 * 60)

  shop.giveCard('new')
  await shop.work()
  expect(shop.api.presented).toEqual([])
  expect(await shop.listAlerts()).toEqual(['expired send-before'])

  await shop.job()
  await shop.work()
  expect(shop.api.charged).toEqual(['new 5000'])
  expect(await shop.listAlerts()).toEqual([])
})

test('a waiting charge whose invoice drops to 0 raises an alert until that is closed', async () => {
  const shop = new Shop()
  shop.api.fault = 429
  await shop.job()
  shop.update({ amount: 0 })
  shop.api.fault = undefined
  await shop.work()

  await expect(shop.job()).rejects.toThrow('close it yourself')
  expect(await shop.listAlerts()).toEqual(['undelivered zero-amount'])
  expect(shop.logs.join()).toMatch(/invoices is not finished .* Its amount is not above 0, so close it/)
  expect(shop.logs.join()).not.toMatch(/Conflict|failed/)

  shop.update({ status: 'paid' })
  await shop.work()
  expect(await shop.listAlerts()).toEqual([])
  expect(shop.calls).toEqual([])
})

test('counts the declines of each card', async () => {
  const declines: InvoiceDecline[] = []
  const shop = new Shop({ table: { onDeclined: (_id, decline) => declines.push(decline) } })

  for (const card of ['bad', 'bad', 'stolen']) {
    shop.giveCard(card)
    await shop.job()
    await shop.work(5)
  }

  expect(declines).toEqual([
    { scope: SCOPE, code: 'insufficient_funds', declines: 1, noticeId: expect.any(String) },
    { scope: SCOPE, code: 'insufficient_funds', declines: 2, noticeId: expect.any(String) },
    { scope: SCOPE, code: 'stolen_card', declines: 1, noticeId: expect.any(String) },
  ])
})

test('passes on the code of a decline that a person has had to confirm, and does not send that card again', async () => {
  const shop = new Shop()
  shop.update({ paymentMethod: 'stolen' })
  shop.api.fault = 503
  await shop.job()
  shop.api.fault = undefined
  await shop.work()
  expect(shop.calls).toEqual([])

  await shop.recordNotApplied()
  await shop.job()
  await shop.work()

  expect(shop.calls).toEqual(['declined stolen_card'])
  expect(shop.api.presented).toEqual(['stolen'])
  expect(await shop.listAlerts()).toEqual([])
})

test('does not send a new card by itself after a person has confirmed a decline', async () => {
  const shop = new Shop()
  shop.update({ paymentMethod: 'bad' })
  shop.api.fault = 503
  await shop.job()
  shop.api.fault = undefined
  await shop.work()
  shop.giveCard('new')

  await shop.recordNotApplied()
  await shop.work()

  expect(shop.api.charged).toEqual([])
  expect(await shop.listAlerts()).toEqual(['rejected not-applied'])
})

test('an invalid request raises an alert, and does not blame the customer', async () => {
  const shop = new Shop()
  shop.update({ paymentMethod: 'unknown-card' })

  await shop.job()
  await shop.work()
  await shop.job()

  expect(shop.calls).toEqual([])
  expect(shop.api.requests).toBe(1)
  expect(await shop.listAlerts()).toEqual(['rejected no_such_card'])
})

test.for(['a response', 'a webhook'])('without onDeclined, a decline by %s raises rejected', async (source) => {
  const shop = new Shop({ table: { onDeclined: undefined } })
  shop.update({ paymentMethod: source === 'a webhook' ? '3ds' : 'bad' })

  await shop.job({})
  if (source === 'a webhook')
    await shop.run((billing) => recordEvidence(billing, REF, { source: 'webhook', found: 'not-applied' }))
  await shop.work(1)

  expect(await shop.listAlerts()).toEqual([expect.stringMatching(/^rejected/)])
  await expect(shop.run((billing) => deliverAll(billing))).rejects.toThrow(DeliveryIncompleteError)
})

test('without onDeclined, deliverAll also throws for a declined `charge`', async () => {
  const shop = new Shop({ table: { onDeclined: undefined } })

  await shop.charge('bad', { background: true })

  await expect(shop.run((billing) => deliverAll(billing))).rejects.toThrow(DeliveryIncompleteError)
})

test('a card that is given while the old one is being declined is sent without another job', async () => {
  const shop = new Shop()
  shop.update({ paymentMethod: 'bad' })
  shop.api.onPayment = () => shop.update({ paymentMethod: 'new' })

  const outcome = await shop.job({})

  expect(outcome?.status).toBe('succeeded')
  expect(shop.api.presented).toEqual(['bad', 'new'])
  expect(shop.calls).toEqual(['paid'])
})

test('a scheduled mayRetryAt gives its try only to a job from that time on', async () => {
  const shop = new Shop({ table: { onDeclined: () => shop.update({ mayRetryAt: new Date(Date.now() + HOUR_MS) }) } })
  shop.update({ paymentMethod: 'bad' })
  await shop.job()

  await shop.work(30)
  await shop.job()
  await shop.work(120)
  expect(shop.api.presented).toEqual(['bad'])

  await shop.job()
  expect(shop.api.presented).toEqual(['bad', 'bad'])
})

test('an onDeclined that allows a retry at once starts no loop, even if it runs again', async () => {
  const onDeclined = (): never => {
    shop.update({ mayRetryAt: new Date(Date.now() + 1) })
    throw new Error('The email was not sent.')
  }
  const shop: Shop = new Shop({ table: { onDeclined } })
  shop.update({ paymentMethod: 'bad' })

  await shop.job()
  await shop.work(120)

  expect(shop.api.presented).toEqual(['bad'])
})

test('a slow job does not open a further revision after another has sent the new card', async () => {
  let loadMs = 0
  const load = async () => {
    await new Promise((resolve) => setTimeout(resolve, loadMs))
    return { ...shop.invoice }
  }
  const shop: Shop = new Shop({ table: { load } })
  shop.update({ paymentMethod: 'bad' })
  await shop.job({})
  shop.update({ paymentMethod: 'bad-too' })

  loadMs = 5000
  const slow = shop.invoices.collect(shop.openClient(), ID)
  await advanceTime(1)
  loadMs = 0
  await shop.job({})

  expect(await shop.wait(slow)).toMatchObject({ status: 'rejected', revision: 2 })
  expect(shop.api.presented).toEqual(['bad', 'bad-too'])
})

test('does not charge the default card once the invoice has no card', async () => {
  const shop = new Shop()
  shop.update({ paymentMethod: 'default', customer: 'cus_1' })
  shop.api.fault = 429
  await shop.job()

  shop.update({ paymentMethod: null })
  shop.api.fault = undefined
  await shop.work()

  expect(shop.api.presented).toEqual([])
  expect(shop.calls).toEqual(['declined no-card'])
})

test('the job throws if the same card is given again within its pause', async () => {
  const shop = new Shop()
  shop.update({ paymentMethod: 'bad' })
  await shop.job()
  await advanceTime(1000)
  shop.giveCard('bad')

  await expect(shop.job()).rejects.toMatchObject({
    reason: 'too-soon',
    retryAfterMs: expect.any(Number),
    message: expect.stringContaining('Call again in 9 s'),
  })
  await advanceTime(10_000)
  await shop.job()

  expect(shop.api.presented).toEqual(['bad', 'bad'])
})

/** Allows the declined card one more try after this time, and returns the job's error. */
async function retryAfter(shop: Shop, client: BillingClient, ms: number): Promise<unknown> {
  await advanceTime(ms)
  shop.giveCard('bad')
  return await shop.wait(shop.invoices.collect(client, ID)).then(
    () => undefined,
    (error: unknown) => error,
  )
}

test('after seven daily declines, the card is charged an hour after the last', async () => {
  const shop = new Shop()
  const client = shop.openClient()
  for (let day = 0; day < 7; day += 1) await retryAfter(shop, client, DAY_MS)
  expect(shop.api.presented).toHaveLength(7)

  shop.api.declines.delete('bad')
  expect(await retryAfter(shop, client, HOUR_MS)).toBeUndefined()

  expect(shop.api.charged).toEqual(['bad 5000'])
})

test('after daily declines, a job that keeps allowing a try gets eight in a day, and is told the time', async () => {
  const shop = new Shop()
  const client = shop.openClient()
  for (let day = 0; day < 7; day += 1) await retryAfter(shop, client, DAY_MS)

  const errors = []
  for (let run = 0; run < 95; run += 1) errors.push(await retryAfter(shop, client, HOUR_MS / 4))

  expect(shop.api.presented).toHaveLength(6 + 8)
  expect(String(errors.at(-1))).toContain('Call again in 5 h')
})

test("gives one try for a mayRetryAt from a database whose clock is ahead of the journal's", async () => {
  const shop = new Shop()
  for (const tries of [1, 2]) {
    shop.update({ paymentMethod: 'bad', mayRetryAt: new Date(Date.now() + 5000) })
    await expect(shop.job({ deadlineMs: 1000 })).rejects.toThrow(RevisionRefusedError)

    for (let job = 0; job < 2; job += 1) await shop.job().then(() => shop.work(5))

    expect(shop.api.presented).toHaveLength(tries)
  }
})

test('a load that returns a new token each time ends with the first time limit', { tags: 'full' }, async () => {
  let loads = 0
  const shop = new Shop({ table: { load: () => ({ ...shop.invoice, paymentMethod: `token-${(loads += 1)}` }) } })

  await shop.job()
  await shop.work(23 * 60 + 10)
  const loadsAtLimit = loads
  await shop.work(60)

  expect(loads).toBe(loadsAtLimit)
  expect(shop.api.requests).toBe(0)
  expect(await shop.listAlerts()).toEqual(['expired send-before'])
})
