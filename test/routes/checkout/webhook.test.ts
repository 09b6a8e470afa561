import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { memoryJournal } from 'billonce'
import { prune } from 'billonce/admin'
import { checkoutWebhook } from 'billonce/checkout'
import { describe, expect, test, vi } from 'vitest'
import { DAY_MS, MINUTE_MS } from '../../../src/core/util/time.ts'
import { loseRequest, loseResponse, postJson, respondWith } from '../../support/providers/index.ts'
import type { Fault } from '../../support/providers/index.ts'
import { advanceTime, flushPending, recordNotApplied, settled, virtualTime } from '../../support/world.ts'
import { CARDS, HOSTED, NAMES } from './dialects/provider-shop.ts'
import { createTry, openShop, ORDER, ref } from './shop.ts'
import { makeUpEvent, openWebhookShop, WEBHOOK_URL } from './webhook-shop.ts'

virtualTime()

const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms))
const hang: Fault = () => new Promise(() => {})
const OUTAGES = [loseRequest, hang, ...[200, 401, 429, 500].map((status) => respondWith(status))]

/** The order's ID, where each provider except Checkout.com has it. */
const withOrderId = (id: unknown) => ({ reference_id: id, metadata: { order_id: id }, notes: { order_id: id } })

test('throws for a missing callback, another option, and a dialect that is not built in', () => {
  const { billing } = openWebhookShop('mollie')
  const options = { onUnknownPayment: () => {} }
  expect(() => checkoutWebhook(billing, undefined as never)).toThrow('onUnknownPayment')
  expect(() => checkoutWebhook(billing, { ...options, secret: 's' } as never)).toThrow('secret')
  expect(() => checkoutWebhook(openShop().billing, options)).toThrow('routes.refresh')
})

/** Razorpay shows refunds only in a second response. */
const countRequestsOfLookUp = (name: string): number => (name === 'razorpay' ? 2 : 1)

describe.each(NAMES)('%s', (name) => {
  const isMollie = name.startsWith('mollie')

  describe('a payment in the journal', () => {
    test('ships once, with one look-up, however often the event comes', async () => {
      const { createEvent, deliver, payUnseen, provider, receipts, reports, webhook } = openWebhookShop(name)

      await payUnseen()
      provider.requests.length = 0
      await settled(Promise.all([webhook.handle(createEvent()), webhook.handle(createEvent())]))
      expect(receipts).toHaveLength(1)

      await advanceTime(MINUTE_MS)
      expect(await deliver()).toBe(200)
      expect(receipts).toHaveLength(1)
      expect(provider.requests).toHaveLength(countRequestsOfLookUp(name))
      expect(reports).toEqual([])
    })

    test("is looked up right after a page's poll", async () => {
      const { ask, begin, deliver, provider, receipts } = openWebhookShop(name)
      await begin()
      await ask()
      provider.pay()
      expect(await deliver()).toBe(200)
      expect(receipts).toHaveLength(1)
    })

    test('gets 503 and ships nothing while it looks open, with one look-up in 3 s', async () => {
      const { begin, deliver, provider, receipts, reports } = openWebhookShop(name)

      await begin()
      provider.requests.length = 0
      expect(await deliver(makeUpEvent(name, provider.latest.id))).toBe(503)

      provider.pay()
      await advanceTime(2999)
      expect(await deliver()).toBe(503)
      expect(provider.gets).toHaveLength(countRequestsOfLookUp(name))
      expect(receipts).toEqual([])
      expect(reports).toEqual([])

      await advanceTime(1)
      expect(await deliver()).toBe(200)
      expect(receipts).toHaveLength(1)
    })

    test('does not lose a capture that follows its authorization at once', async () => {
      const { begin, deliver, provider, receipts } = openWebhookShop(name)

      await begin()
      provider.authorize()
      expect(await deliver(makeUpEvent(name, provider.latest.id))).toBe(isMollie ? 200 : 503)

      provider.capture()
      expect(await deliver()).toBe(503)
      expect(receipts).toEqual([])

      await advanceTime(3000)
      expect(await deliver()).toBe(200)
      expect(receipts).toHaveLength(1)
    })

    test('is found under the fetched order if the event names another', async () => {
      const { deliver, payUnseen, provider, receipts, reports } = openWebhookShop(name)
      await payUnseen()
      expect(await deliver(makeUpEvent(name, provider.latest.id, 'undefined'))).toBe(200)
      expect(receipts).toHaveLength(1)
      expect(reports).toEqual([])
    })

    test('gets 503 within 8 s without a usable look-up, and ships at the repeat', async () => {
      const { deliver, payUnseen, provider, receipts } = openWebhookShop(name)

      await payUnseen()
      for (const fault of [...OUTAGES, respondWith(404)]) {
        provider.onGet = fault
        const startMs = Date.now()
        expect(await deliver()).toBe(503)
        expect(Date.now() - startMs).toBeLessThanOrEqual(8000)
        await advanceTime(5 * MINUTE_MS)
      }
      provider.onGet = undefined
      expect(await deliver()).toBe(200)
      expect(receipts).toHaveLength(1)
    })

    test('awaits a handler that takes 10 s, also in the repeat after a timeout', async () => {
      let shipped = 0
      const charge = () => sleep(10_000).then(() => void (shipped += 1))
      const { createEvent, payUnseen, webhook } = openWebhookShop(name, { client: { onSettled: { charge } } })

      await payUnseen()
      const send = async () => `${(await webhook.handle(createEvent())).status}, shipped ${shipped}`
      expect(await settled(Promise.all([send(), sleep(5000).then(send)]))).toEqual(['200, shipped 1', '200, shipped 1'])

      await advanceTime(MINUTE_MS)
      expect(shipped).toBe(1)
    })

    test('gets 200 if the handler throws, and runs it again for the next event', async () => {
      const charge = vi.fn<() => Promise<void>>().mockRejectedValueOnce(new Error('down'))
      const { deliver, payUnseen } = openWebhookShop(name, { client: { onSettled: { charge } } })
      await payUnseen()
      expect(await deliver()).toBe(200)
      expect(charge.mock.calls).toHaveLength(1)
      expect(await deliver()).toBe(200)
      expect(charge.mock.calls).toHaveLength(2)
    })

    test('gets 200 and an alert if the receipt differs', async () => {
      const { deliver, listAlerts, payUnseen, provider, receipts, reports } = openWebhookShop(name)

      await payUnseen()
      const money = { amount: 4000, currency: 'EUR', value: '40.00' }
      provider.latest.overrides = { amount: isMollie ? money : 4000, amount_money: money, balances: undefined }
      expect(await deliver()).toBe(200)

      await advanceTime(MINUTE_MS)
      expect(await deliver()).toBe(200)
      expect(receipts).toEqual([])
      expect(reports).toEqual([])
      expect(await listAlerts()).toHaveLength(1)
    })

    test('is neither shipped again nor reported after pruning and a partial refund', async () => {
      const { billing, buy, deliver, provider, receipts, reports } = openWebhookShop(name)
      await buy()
      await advanceTime(60 * DAY_MS)
      expect(await settled(prune(billing, { bodiesAfterMs: 0 }))).toMatchObject({ bodies: 1 })
      provider.refund(provider.latest, 1000)
      expect(await deliver()).toBe(200)
      expect(receipts).toHaveLength(1)
      expect(reports).toEqual([])
    })

    test('gets 503 and a log while the journal fails', async () => {
      let isDown = false
      const journal = new Proxy(memoryJournal(), {
        get(target, key) {
          const value = Reflect.get(target, key)
          if (typeof value !== 'function') return value
          return (...args: unknown[]) => (isDown ? Promise.reject(new Error('down')) : value.apply(target, args))
        },
      })
      const { deliver, payUnseen, provider, readLog, receipts, reports } = openWebhookShop(name, {
        client: { journal },
      })

      await payUnseen()
      provider.onGet = (forward) => ((isDown = true), forward())
      expect(await deliver()).toBe(503)
      expect(await deliver()).toBe(503)
      expect(readLog()).toContain('webhook failed')

      provider.onGet = undefined
      isDown = false
      await advanceTime(MINUTE_MS)
      expect(await deliver()).toBe(200)
      expect(receipts).toHaveLength(1)
      expect(reports).toEqual([])
    })
  })

  describe('a payment that the journal does not know', () => {
    async function openWithUnknownPayment() {
      const shop = openWebhookShop(name)
      await shop.beginElsewhere()
      shop.provider.pay()
      shop.provider.requests.length = 0
      return shop
    }

    test('is reported with fetched fields only, and not matched by order and price', async () => {
      const { begin, deliver, order, provider, receipts, reports } = await openWithUnknownPayment()
      const { id } = provider.latest
      await begin()
      expect(await deliver(makeUpEvent(name, id, 'order-2'))).toBe(200)
      expect(receipts).toEqual([])
      expect(reports).toEqual([{ id, orderId: ORDER, amount: 5000, currency: order.currency }])
    })

    test.each([
      [42, ['42']],
      ['cart-undefined\n', ['cart-undefined\n']],
      [undefined, name === 'square' ? [] : [undefined]],
    ])('gets 200 with the order ID %j', async (orderId, expected) => {
      const { deliver, provider, reports } = await openWithUnknownPayment()
      provider.latest.overrides = name === 'checkoutCom' ? { reference: orderId } : withOrderId(orderId)
      expect(await deliver(makeUpEvent(name, provider.latest.id, orderId))).toBe(200)
      expect(reports.map((report) => report.orderId)).toEqual(expected)
    })

    test('is not reported while it is open or authorized', async () => {
      const { beginElsewhere, deliver, provider, reports } = openWebhookShop(name)
      await beginElsewhere()
      expect(await deliver(makeUpEvent(name, provider.latest.id))).toBe(503)
      provider.authorize()
      await advanceTime(10_000)
      expect(await deliver(makeUpEvent(name, provider.latest.id))).toEqual(isMollie ? 200 : 503)
      expect(reports).toEqual([])
    })

    test('is reported until the provider shows a full refund', async () => {
      const { createEvent, deliver, provider, reports } = await openWithUnknownPayment()
      const event = createEvent()
      provider.refund(provider.latest, 1000)
      expect(await deliver(event.clone())).toBe(200)
      expect(reports).toHaveLength(1)
      provider.refund(provider.latest, 4000)
      await advanceTime(10_000)
      expect(await deliver(event)).toBe(200)
      expect(reports).toHaveLength(1)
    })

    test('is fetched once in 10 s', async () => {
      const { deliver, provider } = await openWithUnknownPayment()
      await deliver()
      await advanceTime(9999)
      expect(await deliver()).toBe(503)
      expect(provider.gets).toHaveLength(countRequestsOfLookUp(name))
      await advanceTime(1)
      expect(await deliver()).toBe(200)
      expect(provider.gets).toHaveLength(2 * countRequestsOfLookUp(name))
    })

    test('does not count toward the limit of 20 fetches', async () => {
      const { deliver, provider, reports } = await openWithUnknownPayment()
      for (let index = 0; index < 25; index += 1) {
        provider.payments.push({ ...provider.latest, id: `sale${index}` })
        await deliver()
      }
      expect(reports).toHaveLength(25)
    })

    test('gets 503 within 8 s without a usable look-up, and is reported at the repeat', async () => {
      const { deliver, provider, reports } = await openWithUnknownPayment()

      for (const fault of OUTAGES) {
        provider.onGet = fault
        const startMs = Date.now()
        expect(await deliver()).toBe(503)
        expect(Date.now() - startMs).toBeLessThanOrEqual(8000)
        await advanceTime(5 * MINUTE_MS)
      }
      provider.onGet = undefined
      expect(await deliver()).toBe(200)
      expect(reports).toHaveLength(1)
    })

    test('gets 503 and a log if onUnknownPayment rejects after 10 s', async () => {
      const { billing, createEvent, provider, readLog } = await openWithUnknownPayment()
      const onUnknownPayment = () => sleep(10_000).then(() => Promise.reject(new Error('down')))
      expect((await settled(checkoutWebhook(billing, { onUnknownPayment }).handle(createEvent()))).status).toBe(503)
      expect(readLog()).toContain(provider.latest.id)
    })
  })

  describe('made-up events', () => {
    test('get 200 and a warning if the provider does not find the ID', async () => {
      const { begin, deliver, provider, receipts, reports } = openWebhookShop(name)
      await begin()
      const id = 'a.b=c-d_'.padEnd(200, 'e')
      expect(await deliver(makeUpEvent(name, id))).toBe(200)
      expect(receipts).toEqual([])
      expect(reports).toEqual([])
      expect(console.warn).toHaveBeenCalledWith(expect.stringContaining(id))
      provider.onGet = respondWith(400)
      expect(await deliver(makeUpEvent(name, 'other'))).toBe(['paystack', 'razorpay'].includes(name) ? 200 : 503)
    })

    test('get 200 without a look-up if the body, ID or type is wrong', async () => {
      const { deliver, provider } = openWebhookShop(name)
      const bodies = ['', '{', 'null', '[]', '7', '{"id":{},"data":null}', '['.repeat(5000)]

      const valid = await makeUpEvent(name, 'id').text()
      if (!isMollie) bodies.push(valid.replace(/captured|success|paid|COMPLETED/, 'failed'))
      for (const body of bodies) expect(await deliver(postJson(WEBHOOK_URL, body))).toBe(200)
      for (const id of ['', '..', 'a/b', 'a?b', 'a%2F', 'a\n', 'é', 'a'.repeat(201)])
        expect(await deliver(makeUpEvent(name, id))).toBe(200)
      expect(provider.requests).toEqual([])
    })

    test('cause 20 fetches in 10 s, and delay no payment in the journal', async () => {
      const { deliver, payUnseen, provider, receipts, webhook } = openWebhookShop(name)

      await payUnseen()
      for (const round of ['a', 'b']) {
        await advanceTime(10_000)
        provider.requests.length = 0
        const flood = Array.from({ length: 50 }, (_, index) => webhook.handle(makeUpEvent(name, round + index)))
        expect((await settled(Promise.all(flood))).filter(({ status }) => status === 503)).toHaveLength(30)
        expect(await deliver(makeUpEvent(name, 'late'))).toBe(503)
        expect(provider.requests).toHaveLength(20)
      }
      expect(await deliver()).toBe(200)
      expect(receipts).toHaveLength(1)
    })
  })
})

describe.each(CARDS)('a card payment at %s', (name) => {
  test('is resent if its response was lost, and gets 503 until it has one', async () => {
    const { deliver, pay, provider, receipts, reports } = openWebhookShop(name)
    provider.onPost = loseResponse

    await pay()
    await advanceTime(5 * MINUTE_MS)
    expect(await deliver()).toBe(503)
    expect(receipts).toEqual([])

    provider.onPost = undefined
    await advanceTime(10 * MINUTE_MS)
    expect(await deliver()).toBe(200)
    expect(receipts).toHaveLength(1)
    expect(provider.charges).toHaveLength(1)
    expect(reports).toEqual([])
  })

  test('is reported if its try has ended without a response', async () => {
    const { deliver, pay, provider, receipts, reports } = openWebhookShop(name)
    provider.onPost = loseResponse
    await pay()
    await advanceTime(2 * DAY_MS)
    expect(await deliver()).toBe(200)
    expect(receipts).toEqual([])
    expect(provider.charges).toHaveLength(1)
    expect(reports).toHaveLength(1)
  })

  test('is not resent for a made-up event', async () => {
    const { beginElsewhere, deliver, pay, provider } = openWebhookShop(name)

    await beginElsewhere()
    provider.failAttempt()
    provider.onPost = loseRequest
    await pay()
    provider.onPost = undefined
    await advanceTime(10 * MINUTE_MS)
    for (const id of ['missing', provider.latest.id]) expect(await deliver(makeUpEvent(name, id))).toBe(200)
    expect(provider.charges).toEqual([])
  })

  test('is not reported if its event overtakes the response', async () => {
    const { deliver, provider, receipts, reports, routes } = openWebhookShop(name)
    provider.onPost = async (forward) => (await Promise.all([Promise.resolve(forward()), sleep(2000)]))[0]
    const click = routes.handle(createTry('ok'))
    while (provider.payments.length === 0) await flushPending()
    expect(await deliver()).toBe(503)
    await settled(click)
    expect(await deliver()).toBe(200)
    expect(receipts).toHaveLength(1)
    expect(provider.posts).toHaveLength(1)
    expect(reports).toEqual([])
  })

  test('gets 200 for a failed try, and ships the next one', async () => {
    const { begin, deliver, pay, provider, receipts, reports } = openWebhookShop(name)
    await begin()
    provider.failAttempt()
    const failure = makeUpEvent(name, provider.latest.id)
    expect(await deliver(failure.clone())).toBe(200)
    await pay('ok', 'second-click')
    expect(await deliver(failure)).toBe(200)
    expect(await deliver()).toBe(200)
    expect(receipts).toHaveLength(1)
    expect(reports).toEqual([])
  })
})

describe.each(HOSTED)('a payment session at %s', (name) => {
  test('is noticed if it is paid after it was closed', async () => {
    const { begin, billing, deliver, provider, receipts, reports } = openWebhookShop(name)

    await begin()
    await advanceTime(DAY_MS)
    await recordNotApplied(billing, ref)
    expect(await deliver(makeUpEvent(name, provider.latest.id))).toBe(503)

    provider.pay()
    await advanceTime(MINUTE_MS)
    expect(await deliver()).toBe(200)
    expect(await deliver()).toBe(200)
    expect(receipts).toHaveLength(1)
    expect(reports).toEqual([])
  })

  test('is looked up alone, and reaches the handler also if another session was paid', async () => {
    const { begin, deliver, order, pay, provider, receipts, reports } = openWebhookShop(name)

    await begin()
    const old = provider.latest
    order.amount = 7000
    await pay('hosted', 'second-click')
    provider.pay()
    provider.pay(old)
    provider.requests.length = 0
    expect(await deliver()).toBe(200)
    expect(provider.gets).toHaveLength(countRequestsOfLookUp(name))
    expect(await deliver(makeUpEvent(name, old.id))).toBe(200)
    expect(reports).toEqual([])
    expect(receipts).toMatchObject([{ amount: 7000 }, { amount: 5000 }])
  })
})

test.each([
  ['paystack', { status: false, code: 'unknown' }],
  ['razorpay', { error: { code: 'SERVER_ERROR' } }],
] as const)("does not take an error in a look-up's 200 for an unpaid payment at %s", async (name, error) => {
  const { beginElsewhere, deliver, provider, reports } = openWebhookShop(name)
  await beginElsewhere()
  provider.pay()

  // After a 200 the provider would not repeat the event, so the payment would never be reported.
  provider.onGet = respondWith(200, error)
  expect(await deliver()).toBe(503)
  expect(reports).toHaveLength(0)

  provider.onGet = undefined
  await advanceTime(MINUTE_MS)
  expect(await deliver()).toBe(200)
  expect(reports).toHaveLength(1)
})

test('leaves the handler of a frozen process to resume()', async () => {
  const journal = memoryJournal()
  const frozen = openWebhookShop('razorpay', {
    client: { journal, onSettled: { charge: () => new Promise(() => {}) } },
  })

  await frozen.payUnseen()
  void frozen.webhook.handle(frozen.createEvent())
  await advanceTime(5000)
  await settled(frozen.billing.close({ withinMs: 0 }))
  const { billing, deliver, receipts } = openWebhookShop('razorpay', { provider: frozen.provider, client: { journal } })
  expect(await deliver()).toBe(200)
  expect(receipts).toEqual([])

  await advanceTime(10 * MINUTE_MS)
  await settled(billing.resume())
  expect(receipts).toHaveLength(1)
})

test('ships at Mollie without ?order= in the URL', async () => {
  const { deliver, payUnseen, provider, receipts, reports } = openWebhookShop('mollie')
  await payUnseen()
  expect(await deliver(provider.createWebhook(WEBHOOK_URL))).toBe(200)
  expect(receipts).toHaveLength(1)
  expect(reports).toEqual([])
})

test("ignores a sale at Square's till without a look-up", async () => {
  const { deliver, payUnseen, provider, reports } = openWebhookShop('square')
  await payUnseen()
  provider.latest.overrides = withOrderId(undefined)
  provider.requests.length = 0
  expect(await deliver()).toBe(200)
  expect(provider.requests).toEqual([])
  expect(reports).toEqual([])
})

test('responds with 413 over 4 MiB, and with 503 and a log to a consumed body', async () => {
  const { deliver, readLog } = openWebhookShop('paystack')
  const largest = postJson(WEBHOOK_URL, '{}'.padEnd(4 * 2 ** 20))
  expect(await deliver(postJson(WEBHOOK_URL, '{}'.padEnd(4 * 2 ** 20 + 1)))).toBe(413)
  expect(await deliver(largest)).toBe(200)
  expect(await deliver(largest)).toBe(503)
  expect(readLog()).toContain('request.clone()')
})

test('keeps nothing of the events in a flood', { tags: 'full' }, async () => {
  setFlagsFromString('--expose-gc')
  const collectGarbage: () => void = runInNewContext('gc')
  const { provider, webhook } = openWebhookShop('paystack')
  const measureAfter = async (count: number) => {
    for (let index = 0; index < count; index += 1) {
      const id = `${count}-${index}`.padEnd(200, 'x')
      await webhook.handle(makeUpEvent('paystack', id, id))
    }
    // Finalizers free the streams only after the first collection.
    for (let round = 0; round < 3; round += 1) {
      await flushPending()
      collectGarbage()
    }
    return process.memoryUsage().heapUsed
  }

  const beforeBytes = await measureAfter(2000)
  // The IDs alone are 2 MB.
  expect((await measureAfter(10_000)) - beforeBytes).toBeLessThan(1_000_000)
  expect(provider.requests).toHaveLength(20)
})
