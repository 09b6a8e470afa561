import { memoryJournal, NotFoundError, NotSucceededError, RevisionRefusedError } from 'billonce'
import type * as Billonce from 'billonce'
import { prune, recordEvidence, retryAll, retryOperation } from 'billonce/admin'
import { describe, expect, test, vi } from 'vitest'
import { retryRejected } from '../../../src/admin/retry.ts'
import { PLAIN_INVOCATION } from '../../../src/cli/explain/invocation.ts'
import { suggestNextStep } from '../../../src/cli/explain/next-step.ts'
import { createOutput } from '../../../src/cli/output/output.ts'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../../src/core/util/time.ts'
import { casesOfRun } from '../../support/length.ts'
import { byKey, cardDialect, describeCards } from '../../support/card-provider.ts'
import { loseRequest, loseResponse, respondWith } from '../../support/providers/index.ts'
import type { Fault } from '../../support/providers/index.ts'
import { hasReleases, loadRelease } from '../../support/releases.ts'
import { advanceTime, listAllEntries, recordNotApplied, settled, virtualTime } from '../../support/world.ts'
import { CHARGES_URL, createTry, openShop, ORDER, ref, summarize } from './shop.ts'

virtualTime()

const PAID = '200 succeeded 5000'
const LINK = '200 requires_action https://bank.test/pay/1'
const CHECKING = '503 checking'
const oneAttempt = { retry: { maxAttempts: 1 } }
const signed = { by: 'Ada', why: 'checked' }
const delay =
  (ms: number): Fault =>
  (forward) =>
    new Promise((resolve) => setTimeout(() => resolve(forward()), ms))

describe('a try', () => {
  test("is one request, with the order's values and only the page's token", async () => {
    const { order, parcels, pay, provider } = openShop()
    Object.assign(order, { customer: 'cus_1', description: null, metadata: { cart: 7 }, createdAt: new Date() })

    expect(await pay('ok', { currency: 'EUR', customer: 'cus_other', description: 'x', metadata: {} })).toBe(PAID)
    expect(provider.posts.map(({ body }) => JSON.parse(body))).toEqual([
      { amount: 5000, currency: 'eur', customer: 'cus_1', metadata: { cart: 7 }, order: ORDER, paymentMethod: 'ok' },
    ])
    expect(provider.gets).toEqual([])
    expect(parcels).toEqual(['pay/1'])
  })

  test('is new if its key, its token or its amount is, and is otherwise not sent again', async () => {
    const { order, pay, provider } = openShop()

    await pay('bad')
    await pay('bad', { key: 'second-click' })
    await pay('expired_card')
    order.amount = 6000
    await pay('bad', { amount: 6000 })
    expect(await pay('expired_card')).toBe('402 expired_card')
    expect(await pay('bad')).toBe('402 declined')
    expect(provider.posts).toHaveLength(4)
  })

  test('follows a plain decline, and then every try hears what was paid', async () => {
    const dialect = cardDialect({ checksKeyFirst: false, keepsRejections: false })
    const { ask, listAlerts, order, pay, provider } = openShop({ dialect })

    expect(await ask()).toBe('200 failed not-paid')
    expect(await pay('2001')).toBe('402 declined')
    expect(await ask()).toBe('200 failed declined')
    expect(await listAlerts()).toEqual([])
    expect(await pay('insufficient-funds')).toBe('402 insufficient_funds')
    expect(await pay('ok')).toBe(PAID)

    order.amount = 7000
    expect(await pay('2001')).toEqual(PAID)
    expect(await pay('ok-2')).toEqual(PAID)
    expect(await ask()).toEqual(PAID)

    order.paid = true
    expect(await ask()).toBe(PAID)
    expect(provider.posts).toHaveLength(3)
  })

  test.each([{ amount: 4999 }, { currency: 'usd' }, { amount: 0 }])('is not stored at the price %o', async (price) => {
    const { billing, pay } = openShop()
    expect(await pay('ok', price)).toBe('422 price-changed')
    expect(await listAllEntries(billing)).toEqual([])
  })

  test('hears no "no", and is not stored, while another may be running', async () => {
    const { billing, pay, provider } = openShop(oneAttempt)
    await pay('bad')
    provider.onPost = loseResponse
    const answers = [await pay('ok'), await pay('bad'), await pay('ok-2'), await pay('ok-3', { amount: 1 })]
    expect(answers).toEqual([CHECKING, CHECKING, CHECKING, CHECKING])
    expect(await listAllEntries(billing)).toHaveLength(2)
  })

  test('hears no "no" if another device paid while its decline was being handled', async () => {
    const onSettled = { charge: () => new Promise<void>((resolve) => setTimeout(resolve, 3000)) }
    const { routes } = openShop({ onSettled })
    const declined = summarize(routes.handle(createTry('bad')))
    await advanceTime(1000)
    void routes.handle(createTry('ok'))
    expect(await settled(declined)).toBe(PAID)
  })

  test('that loses the race for a revision is charged once the page sends it again', async () => {
    const { pay, provider, routes } = openShop()
    const racing = ['bad', 'ok'].map((token) => summarize(routes.handle(createTry(token))))
    expect(await settled(Promise.all(racing))).toEqual(['402 declined', CHECKING])
    expect(await pay('ok')).toBe(PAID)
    expect(provider.charges).toHaveLength(1)
  })

  test('is not sent for an order that the shop knows as paid', async () => {
    const { ask, order, pay, provider } = openShop()
    order.paid = true
    expect(await pay('ok')).toBe('200 succeeded')
    expect(await ask()).toBe('200 succeeded')
    expect(provider.posts).toEqual([])
  })

  test('waits while a revision is contradicted', async () => {
    const { ask, billing, pay, provider } = openShop()
    await pay('bad')
    await recordEvidence(billing, ref, { source: 'webhook', found: 'applied', receipt: { id: 'pay/1' } })
    expect(await pay('ok')).toEqual(CHECKING)
    expect(await pay('bad')).toEqual(CHECKING)
    expect(await ask()).toEqual(CHECKING)
    expect(provider.posts).toHaveLength(1)
  })

  test.each(
    casesOfRun([
      [{}, HOUR_MS],
      [{ keyRetentionMs: HOUR_MS, windowMarginMs: 20 * MINUTE_MS }, 40 * MINUTE_MS],
    ] as const),
  )(
    'is resent for an hour at most, and never after its key has expired: %o',
    { tags: 'full' },
    async (options, limitMs) => {
      const { ask, billing, listAlerts, pay, provider } = openShop({ dialect: cardDialect(options) })
      provider.onPost = loseRequest
      billing.start()
      const clickedAtMs = Date.now()

      await pay('ok')
      await advanceTime(limitMs)
      provider.onPost = undefined
      await advanceTime(HOUR_MS)
      expect(await ask()).toBe(CHECKING)
      expect(provider.posts.at(-1)!.atMs - clickedAtMs).toBeGreaterThan(limitMs - 5 * MINUTE_MS)
      expect(provider.charges).toEqual([])
      expect(await listAlerts()).toEqual(['unknown window-over'])

      await recordNotApplied(billing, ref)
      expect(await listAlerts()).toEqual([])
      expect(await pay('ok-2')).toBe(PAID)
    },
  )

  test('is refused after ten declines, or 50 tries in all', { tags: 'full' }, async () => {
    for (const [turnedAway, declined] of [
      [5, 10],
      [49, 1],
    ] as const) {
      const { ask, pay, provider } = openShop()
      provider.nextPosts.push(...Array.from({ length: turnedAway }, () => respondWith(429)))
      for (let key = 0; key < turnedAway + declined; key++) await pay('bad', { key })
      expect(await pay('ok')).toBe('422 too-many-tries')
      expect(await ask()).toBe('200 failed too-many-tries')
      expect(provider.payments).toHaveLength(declined)
    }
  })

  test.each([{ amount: -1 }, { amount: '50.00' }, { customer: 7 }])(
    'is not possible for the order %o',
    async (fields) => {
      const { billing, order, pay, readLog } = openShop()
      Object.assign(order, fields)
      expect(await pay('ok', { amount: Number(order.amount) })).toBe('422 not-possible')
      expect(readLog()).toContain(`${Object.keys(fields)[0]} must be`)
      expect(await listAllEntries(billing)).toEqual([])
    },
  )

  test('that the provider finds invalid is logged, because it may be the fault of the shop', async () => {
    const { pay, provider, readLog } = openShop()
    provider.nextPosts.push(respondWith(422, { error: { code: 'channel_required' } }))
    expect(await pay('ok')).toBe('402 declined')
    expect(readLog()).toContain('invalid (422)')
  })

  test('reports no amount in a currency that the page would format wrongly', async () => {
    const { ask, order, pay } = openShop()
    order.currency = 'ISK'
    expect(await pay('ok', { currency: 'isk' })).toBe('200 succeeded')
    expect(await ask()).toBe('200 succeeded')
  })

  test.each(['clf', 'iqd', 'isk', 'lyd', 'mga', 'ugx', 'uyi', 'uyw'])(
    'at an old price in %s is not shown as paid',
    async (currency) => {
      const { order, pay, routes } = openShop({ anyCurrency: true })
      Object.assign(order, { currency, paid: false })
      await pay('ok', { currency })

      order.amount = 9000
      const response = await settled(routes.handle(new Request(`${CHARGES_URL}/${ORDER}`)))

      expect(await response.json()).toEqual({ id: ORDER, status: 'failed', code: 'other-payment', currency, try: null })
      expect(await pay('ok-2', { amount: 9000, currency, key: 'click-2' })).toBe('422 other-payment')
    },
  )

  test('is still known after pruning, and so is the payment', async () => {
    const { ask, billing, pay, provider } = openShop()

    await pay('expired_card')
    await advanceTime(63 * DAY_MS)
    expect(await prune(billing)).toMatchObject({ bodies: 1 })
    expect(await pay('expired_card')).toBe('402 expired_card')
    expect(await pay('ok')).toEqual(PAID)

    await advanceTime(63 * DAY_MS)
    expect(await prune(billing, { entriesAfterMs: { charge: DAY_MS } })).toEqual({ bodies: 1, operations: 0 })
    expect(await pay('ok-2')).toEqual(PAID)
    expect(await ask()).toEqual(PAID)
    expect(provider.posts).toHaveLength(2)
  })
})

describe('a try that the provider has not processed', () => {
  test.each([
    [401, 'unauthorized'],
    [429, 'rate-limited'],
  ])('ends at once after a %i, with a log line and an alert', async (status, cause) => {
    const { ask, billing, listAlerts, pay, provider, readLog } = openShop()
    billing.start()

    await pay('bad')
    provider.nextPosts.push(respondWith(status))
    expect(await pay('ok')).toBe('422 not-possible')
    expect(await pay('ok')).toBe('422 not-possible')
    expect(readLog()).toContain(cause)

    await advanceTime(HOUR_MS)
    expect(provider.posts).toHaveLength(2)
    expect(await billing.find(ref)).toMatchObject({ rejection: { kind: 'not-applied', status: 0 } })
    expect(await ask()).toBe('200 failed not-paid')
    expect(await listAlerts()).toEqual([`rejected ${cause}`])
    expect(await pay('ok', { key: 'again' })).toBe(PAID)
    expect(await listAlerts()).toEqual([])
  })

  test('ends at once without credentials', async () => {
    const { listAlerts, pay } = openShop({ credentials: () => Promise.reject(new Error('No vault.')) })
    expect(await pay('ok')).toBe('422 not-possible')
    expect(await listAlerts()).toEqual(['rejected no-credentials'])
  })

  test('stays open if an earlier attempt may have paid', async () => {
    const { pay, provider } = openShop()
    provider.nextPosts.push(loseResponse, respondWith(429))
    expect(await pay('ok')).toEqual(CHECKING)
    expect(await pay('ok')).toEqual(PAID)
    expect(provider.charges).toHaveLength(1)
  })

  test.each(['canceled', 'expired'])('allows the next one after it was %s unsent', async (how) => {
    const journal = memoryJournal()
    const dying = openShop({ journal, credentials: () => new Promise(() => {}) })
    void dying.routes.handle(createTry('ok'))

    await advanceTime(100)
    const { billing, listAlerts, pay, provider } = openShop({ journal })
    if (how === 'canceled') await settled(billing.cancel(ref))
    else {
      vi.setSystemTime(Date.now() + HOUR_MS)
      await settled(billing.resume())
      expect(await billing.find(ref)).toMatchObject({ status: 'rejected' })
    }
    expect(await pay('ok')).toBe('422 not-possible')
    expect(await listAlerts()).toEqual(how === 'canceled' ? [] : ['rejected send-before'])
    expect(await pay('ok-2')).toBe(PAID)
    expect(provider.posts).toHaveLength(1)
  })

  test('cannot be resent by support, and no advice says so', async () => {
    const { billing, options, pay, provider } = openShop()
    provider.nextPosts.push(respondWith(401))
    await pay('ok')
    const { skipped, total } = await settled(retryAll(billing, { reason: 'rejected', ...signed }))
    expect({ skipped, total }).toMatchObject({ skipped: [{ obstacle: 'not-retryable' }], total: 0 })
    await expect(retryRejected(billing, ref)).rejects.toThrow(RevisionRefusedError)
    await expect(retryOperation(billing, ref, signed)).rejects.toThrow(RevisionRefusedError)
    expect(provider.posts).toHaveLength(1)

    await pay('bad')
    const { entries } = await options.journal!.list({}, 2)
    const context = { invocation: PLAIN_INVOCATION, nowMs: Date.now(), out: createOutput(true) }
    for (const entry of entries) expect(suggestNextStep(entry, [entry], context)).not.toMatch(/billonce retry|tryAgain/)
  })
})

describe('3-D Secure', () => {
  test('ships when the customer returns, without start(), and asks the provider at most every 3 s', async () => {
    const { ask, parcels, pay, provider } = openShop()

    expect(await pay('3ds')).toEqual(LINK)
    expect(await ask()).toEqual(LINK)
    expect(await pay('ok')).toEqual(LINK)
    expect(await ask()).toEqual(LINK)

    provider.end('paid')
    await advanceTime(2999)
    expect(await ask()).toBe(LINK)

    await advanceTime(1)
    expect(await ask()).toBe(PAID)
    expect(provider.gets).toHaveLength(2)
    expect(parcels).toEqual(['pay/1'])
  })

  test('raises no alert when it expires, and allows another card', async () => {
    const { billing, listAlerts, pay, provider } = openShop()
    billing.start()

    await pay('3ds')
    provider.end('failed')
    await advanceTime(2 * MINUTE_MS)
    expect(await billing.find(ref)).toMatchObject({ status: 'rejected' })
    expect(await listAlerts()).toEqual([])
    expect(await pay('ok')).toBe(PAID)
  })

  test('raises an alert after three days without a result', async () => {
    const { listAlerts, pay } = openShop()

    await pay('3ds')
    await advanceTime(3 * DAY_MS - 1)
    expect(await listAlerts()).toEqual([])

    await advanceTime(HOUR_MS)
    expect(await listAlerts()).toEqual(['action-required requires_action'])
  })

  test('stores nothing about a failed look-up', async () => {
    const journal = memoryJournal()
    const { billing, pay, provider } = openShop({ journal })
    await pay('3ds')
    const before = await journal.list({}, 10)

    provider.onGet = loseResponse
    await settled(billing.resume())

    expect(provider.gets).not.toHaveLength(0)
    expect(before.entries).toHaveLength(1)
    expect(await journal.list({}, 10)).toEqual(before)
  })

  test('gets its three days even if the customer left before the link came', async () => {
    const { billing, listAlerts, pay, provider } = openShop(oneAttempt)
    provider.nextPosts.push(loseResponse)

    await pay('3ds')
    await settled(billing.resume())
    await advanceTime(3 * DAY_MS - MINUTE_MS)
    expect(await listAlerts()).toEqual([])

    await advanceTime(MINUTE_MS)
    expect(await listAlerts()).toEqual(['action-required requires_action'])
  })

  test.each([{ amount: 4000 }, { currency: 'gbp' }])(
    'gives no link while the order has the price %o',
    async (price) => {
      const { ask, order, pay, provider } = openShop()
      await pay('3ds')
      Object.assign(order, price)
      const answers = [await ask(), await pay('3ds'), await pay('ok', price)]
      expect(answers).toEqual(Array(3).fill('200 requires_action'))
      Object.assign(order, { amount: 5000, currency: 'EUR' })
      expect(await ask()).toEqual(LINK)
      expect(provider.posts).toHaveLength(1)
    },
  )

  test('is canceled only for a new try at the right price', async () => {
    const cancel = vi.fn(() => provider.end('failed'))
    const { ask, pay, provider } = openShop({}, { cancel: (): void => cancel() })

    await pay('bad')
    const link = await pay('3ds')
    const answers = [await pay('3ds'), await pay('bad'), await pay('ok', { amount: 1 }), await ask()]
    expect(answers).toEqual([link, link, link, link])
    expect(cancel).not.toHaveBeenCalled()
    expect(await pay('ok')).toBe(PAID)
    expect(provider.charges).toMatchObject([{ token: 'ok' }])
  })

  test.each([
    ['does nothing', () => {}],
    ['throws', () => Promise.reject(new Error('ada@example.com'))],
    ['hangs', () => new Promise(() => {})],
  ])('keeps its link if cancel %s', async (_, cancel) => {
    const { pay, provider, readLog } = openShop({}, { cancel })
    expect(await pay('3ds')).toEqual(LINK)
    expect(await pay('ok')).toEqual(LINK)
    expect(provider.posts).toHaveLength(1)
    expect(readLog()).not.toContain('ada@')
  })

  test('pays the order if the customer confirms just before the cancel', async () => {
    const { pay, provider } = openShop(
      {},
      { cancel: ({ receipt }): unknown => receipt.id === 'pay/1' && provider.end('paid') },
    )
    expect(await pay('3ds')).toEqual(LINK)
    expect(await pay('ok')).toEqual(PAID)
    expect(provider.posts).toHaveLength(1)
  })

  test('is neither shown nor canceled once the bank is processing the payment', async () => {
    const cancel = vi.fn()
    const { ask, pay, provider } = openShop({}, { cancel })
    await pay('3ds')
    provider.end('processing')
    expect(await ask()).toBe('200 processing')
    expect(await pay('ok')).toBe('200 processing')
    expect(cancel).not.toHaveBeenCalled()
  })

  test('shows no dead link while a lost request may still arrive', async () => {
    const { pay, provider } = openShop({ dialect: cardDialect({ keepsRejections: false }) })
    provider.nextPosts.push(loseResponse)
    await pay('3ds')
    provider.end('failed')
    expect(await pay('ok')).toBe(CHECKING)
    await advanceTime(2 * MINUTE_MS)
    expect(await pay('ok')).toBe(PAID)
  })

  test("is not ended by a webhook's failure that names only the order", async () => {
    const { billing, pay } = openShop()
    const failure = { source: 'webhook', found: 'not-applied' } as const
    await pay('3ds')
    expect(await recordEvidence(billing, ref, failure)).toMatchObject({ status: 'rejected' })
    await pay('3ds-2')
    expect(await recordEvidence(billing, ref, failure)).toMatchObject({ status: 'accepted' })
    expect(await recordEvidence(billing, { ...ref, revision: 2 }, failure)).toMatchObject({ status: 'rejected' })
  })
})

describe('a try without a response, on a host without start()', () => {
  test.each([
    ['ok', PAID],
    ['bad', '200 failed declined'],
    ['3ds', LINK],
  ])('is resent by a status request once it is due: %s', async (token, answer) => {
    const { ask, listAlerts, pay, provider } = openShop(oneAttempt)
    provider.nextPosts.push(loseResponse)
    expect(await pay(token)).toEqual(CHECKING)
    expect(await ask()).toEqual(CHECKING)
    await advanceTime(10_000)
    expect(await ask()).toBe(answer)
    expect(provider.payments).toHaveLength(1)
    expect(await listAlerts()).toEqual([])
  })

  test('reaches the provider once in 3 s, however often the page repeats it', { tags: 'full' }, async () => {
    const { pay, provider } = openShop(oneAttempt)
    provider.onPost = respondWith(503)
    for (let repeat = 0; repeat < 60; repeat += 1) {
      expect(await pay('ok')).toBe(CHECKING)
      await advanceTime(500)
    }
    expect(provider.posts).toHaveLength(1 + 10)
  })

  test("is not resent during another server's attempt", async () => {
    const { options, provider, routes } = openShop()
    provider.nextPosts.push(delay(15_000))
    const paying = summarize(routes.handle(createTry('ok')))
    await advanceTime(1000)
    expect(await openShop(options).ask()).toBe(CHECKING)
    expect(await settled(paying)).toBe(PAID)
    expect(provider.posts).toHaveLength(1)
  })

  test("is not confused with the shop's own charge, which a visit does not resend", async () => {
    const { ask, billing, provider } = openShop(oneAttempt)
    provider.nextPosts.push(loseRequest)
    await settled(billing.charge({ amount: 5000, currency: 'eur', paymentMethod: 'ok' }, { operationId: ORDER }))
    await advanceTime(20 * HOUR_MS)
    expect(await ask()).toBe(CHECKING)
    expect(provider.posts).toHaveLength(1)
  })

  test('counts its hour from the click, even if its server died before the first attempt', async () => {
    const journal = memoryJournal()
    void openShop({ journal, credentials: () => new Promise(() => {}) }).routes.handle(createTry('ok'))

    await advanceTime(100)
    const { ask, provider } = openShop({ journal })
    provider.nextPosts.push(loseRequest)
    for (const minutes of [50, 10]) {
      vi.setSystemTime(Date.now() + minutes * MINUTE_MS)
      expect(await ask()).toBe(CHECKING)
    }
    expect(provider.posts).toHaveLength(1)
  })

  test.each([
    ['request', loseRequest],
    ['response', loseResponse],
  ])(
    'is resent with its key after a later click, if its %s was lost for an hour',
    { tags: 'full' },
    async (_, fault) => {
      const { billing, listAlerts, parcels, pay, provider, routes } = openShop()
      provider.onPost = fault
      billing.start()
      await pay('ok')
      await advanceTime(2 * HOUR_MS)
      provider.onPost = undefined

      const status = await settled(routes.handle(new Request(`${CHARGES_URL}/${ORDER}`)))
      expect(await status.json()).toMatchObject({ needs: 'click' })
      expect(await pay('ok-2', { key: 'later' })).toBe(PAID)
      expect([provider.charges.length, parcels.length]).toEqual([1, 1])
      expect(await listAlerts()).toEqual([])
    },
  )

  test.each([
    ['after its key has expired', DAY_MS, 5000],
    ['at another price', 2 * HOUR_MS, 1900],
  ])('needs support %s, and a click sends nothing', async (_, awayMs, amount) => {
    const { order, pay, provider, routes } = openShop(oneAttempt)
    provider.nextPosts.push(loseResponse)
    await pay('ok')
    await advanceTime(awayMs)
    order.amount = amount

    const response = await settled(routes.handle(createTry('ok-2', { key: 'later', amount })))
    expect(await response.json()).toMatchObject({ error: { code: 'checking' }, needs: 'support' })
    expect(provider.posts).toHaveLength(1)
  })

  test.each([14, 46, 59, 70])(
    'is resent for one hour after a second click at minute %i',
    { tags: 'full' },
    async (minute) => {
      const { billing, pay, provider, routes } = openShop()
      const sentAtMs: number[] = []
      provider.onPost = (...args) => {
        sentAtMs.push(Date.now())
        return loseRequest(...args)
      }
      billing.start()
      const clickAtMs = Date.now() + minute * 60_000
      await pay('ok')
      await advanceTime(clickAtMs - Date.now())

      // The page resends its click for an hour, because it gets `checking`.
      while (Date.now() < clickAtMs + HOUR_MS) {
        await pay('ok-2', { key: 'second' })
        await advanceTime(60_000)
      }
      await advanceTime(2 * HOUR_MS)

      const lastSentAfterMs = Math.max(...sentAtMs) - clickAtMs
      expect(lastSentAfterMs).toBeLessThanOrEqual(HOUR_MS)
      expect(lastSentAfterMs).toBeGreaterThan(0.9 * HOUR_MS)

      provider.onPost = undefined
      const resent = await settled(routes.handle(createTry('ok-2', { key: 'second' })))
      expect(await resent.json()).toMatchObject({ needs: 'click' })
      expect(provider.charges).toEqual([])
      expect(await pay('ok-3', { key: 'third' })).toBe(PAID)
      expect(provider.charges).toMatchObject([{ token: 'ok' }])
    },
  )

  test('is not resent the next day', async () => {
    const { ask, pay, provider } = openShop(oneAttempt)
    provider.nextPosts.push(loseRequest)
    await pay('ok')
    await advanceTime(20 * HOUR_MS)
    expect(await ask()).toEqual(CHECKING)
    expect(await pay('ok')).toEqual(CHECKING)
    expect(provider.posts).toHaveLength(1)
  })

  test('is no longer resent once a look-up reports its failure, so that the failure can count', async () => {
    const { ask, pay, provider } = openShop({
      ...oneAttempt,
      dialect: cardDialect({ ...byKey, checksKeyFirst: false }),
    })
    provider.nextPosts.push(loseResponse)

    await pay('bad')
    for (let poll = 0; poll < 12; poll++) {
      expect(await ask()).toBe(CHECKING)
      await advanceTime(10_000)
    }
    expect(await pay('bad')).toBe('402 declined')
    expect(provider.posts).toHaveLength(1)
  })

  test('is not rejected by polls after the provider has forgotten its key', async () => {
    const { ask, pay, provider } = openShop({ ...oneAttempt, dialect: cardDialect(byKey) })
    provider.nextPosts.push(loseResponse)

    await pay('ok')
    provider.keys.clear()
    for (let day = 0; day < 5; day++) {
      await advanceTime(DAY_MS)
      expect(await ask()).toBe(CHECKING)
    }
  })
})

describe('after a lost journal', () => {
  test.each(['a look-up', 'a person'])('a new try moves on once %s says that the old one failed', async (who) => {
    const before = openShop()

    await before.pay('bad')
    const { ask, billing, pay, provider } = openShop(
      { dialect: cardDialect(who === 'a person' ? {} : byKey) },
      {},
      before.provider,
    )
    expect(await pay('ok')).toBe(CHECKING)

    await advanceTime(2 * MINUTE_MS)
    if (who === 'a person') await recordNotApplied(billing, ref)
    expect(await ask()).toBe('200 failed not-paid')
    expect(await pay('ok')).toEqual(PAID)
    expect(provider.charges).toHaveLength(1)
  })
})

describe('refresh', () => {
  test('asks even just after a poll, and ships', async () => {
    const { ask, parcels, pay, provider, routes } = openShop()
    await pay('3ds')
    await ask()
    expect(await settled(routes.refresh(ORDER))).toMatchObject({ status: 'accepted' })
    provider.end('paid')
    expect(await settled(routes.refresh(ORDER))).toMatchObject({ status: 'succeeded' })
    expect(parcels).toEqual(['pay/1'])
  })

  test('resends a try whose response was lost, and does not stop at the replayed status', async () => {
    const { parcels, pay, provider, routes } = openShop(oneAttempt)
    provider.nextPosts.push(loseResponse)

    await pay('slow')
    provider.end('paid')
    await expect(settled(routes.refresh(ORDER))).rejects.toThrow('cannot be looked up')

    await advanceTime(10_000)
    await settled(routes.refresh(ORDER))
    expect(parcels).toEqual(['pay/1'])
  })

  test.each(['refresh', 'a status request'])('%s runs a handler that is due', async (how) => {
    const charge = vi.fn().mockRejectedValueOnce(new Error('The database is away.'))
    const { ask, pay, routes } = openShop({ onSettled: { charge } })
    expect(await pay('ok')).toBe(PAID)
    await (how === 'refresh' ? settled(routes.refresh(ORDER)) : ask())
    expect(charge).toHaveBeenCalledTimes(2)
  })

  test.each([loseRequest, respondWith(404), respondWith(200, { maintenance: true }), delay(25_000)])(
    'throws without an answer, and the page keeps its link (%#)',
    async (fault) => {
      vi.spyOn(console, 'warn').mockImplementation(() => {})
      const { ask, pay, provider, routes } = openShop()
      await expect(routes.refresh(ORDER)).rejects.toThrow(NotFoundError)
      await pay('3ds')
      provider.onGet = fault
      expect(await ask()).toBe(LINK)
      await expect(settled(routes.refresh(ORDER))).rejects.toThrow(NotSucceededError)
    },
  )
})

test.runIf(hasReleases())(
  'an order that 0.8.0 has charged is paid, and one that it has declined can be paid',
  { tags: 'full' },
  async () => {
    const release = await loadRelease<typeof Billonce>('0.8.0', 'billonce')
    const { options, pay, provider } = openShop(oneAttempt)
    const { statusPath: _, ...charge } = describeCards().writes.charge!
    const old = release.createBillingClient({
      ...options,
      dialect: release.apiDialect(describeCards({ writes: { charge } })),
    })

    for (const paymentMethod of ['ok', 'bad']) {
      const operationId = `order-${paymentMethod}`
      await settled(old.charge({ amount: 5000, currency: 'eur', paymentMethod }, { operationId }))
      expect(await pay('ok-2', { operationId })).toBe(PAID)
    }
    expect(provider.charges).toMatchObject([{ token: 'ok' }, { token: 'ok-2' }])
  },
)

test('the click and each poll get the link that a wrapper of classify has changed', async () => {
  const base = cardDialect()
  const classify: typeof base.classify = (reply, asked) => {
    const classification = base.classify(reply, asked)
    return classification.kind === 'accepted'
      ? { ...classification, nextAction: { url: 'https://shop.test/bank' } }
      : classification
  }
  const { ask, pay, provider } = openShop({ dialect: { ...base, classify } })
  provider.onGet = respondWith(200, { id: 'pay/1', status: 'challenge', link: 'https://bank.test/pay/1' })

  expect(await pay('3ds')).toBe('200 requires_action https://shop.test/bank')
  expect(await ask()).toBe('200 requires_action https://shop.test/bank')
})

test('a poll resends a lost try once its backoff is over', async () => {
  const { ask, parcels, pay, provider } = openShop(oneAttempt)
  provider.nextPosts.push(loseRequest)
  await pay('ok')
  vi.setSystemTime(Date.now() + 10 * MINUTE_MS)

  expect(await ask()).toBe(PAID)
  expect(provider.posts).toHaveLength(2)
  expect(parcels).toEqual(['pay/1'])
})
