/** `payments.signUp`, `nextOrderId` without a list, and what the customer reads. The simulation has the races. */
import { InvalidInputError } from 'billonce'
import { describeAnswer, describeCheckout } from 'billonce/stripe'
import type { SignUpAnswer, SignUpParams } from 'billonce/stripe'
import { loseRequest } from 'billonce/testing'
import type { StripeOptions } from 'billonce/testing/stripe'
import { describe, expect, test, vi } from 'vitest'
import { runBlock } from '../../../docs/run-block.ts'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { DAY_MS, DEBIT, expiredKey, HOUR_MS, stripeError, THREE_D_SECURE, VISA } from '../guarantees/actions.ts'
import { openShop } from '../shop.ts'
import type { Shop } from '../shop.ts'
import { createJournal } from '../simulation/database.ts'
import { checkoutInAnyMode } from './any-mode.ts'

virtualTime()

const item = (price: string) => ({ line_items: [{ price, quantity: 1 }] })
const PRO = item('price_pro')
const TEAM = item('price_team')

function openSaas(options?: StripeOptions) {
  const monthly = { amount: 2000, currency: 'eur', interval: 'month' } as const
  const prices = { price_pro: monthly, price_team: monthly, price_pack: { amount: 500, currency: 'eur' } }
  const journal = createJournal(400 * DAY_MS)
  const shop = openShop({ stripe: { prices, ...options }, backend: { checkout: true }, journal })
  const { stripe } = shop
  const createdAt = new Date(Date.now() - DAY_MS)
  const click = async (params?: Partial<SignUpParams>): Promise<SignUpAnswer> =>
    await settled(shop.payments.signUp('plan:ada', { stripe: PRO, customer: 'cus_1', createdAt, ...params }))
  const open = async (params?: Partial<SignUpParams>): Promise<string> => {
    const answer = await click(params)
    return answer.status === 'requires-action' ? answer.url : expect.fail(`No page: ${JSON.stringify(answer)}`)
  }
  /** Returns the subscription's ID. No webhook is delivered. */
  const subscribe = async (params?: Partial<SignUpParams>, card = VISA): Promise<string> => {
    stripe.paySession(await open(params), card)
    return stripe.ledger.subscriptions.at(-1)?.id ?? ''
  }
  const checkout = async (id: string, customer = 'cus_1'): Promise<string> => {
    const answer = await settled(
      checkoutInAnyMode(shop.payments, id, { stripe: { ...PRO, mode: 'subscription' }, customer }),
    )
    return answer.status === 'requires-action' ? answer.url : expect.fail(`No page: ${JSON.stringify(answer)}`)
  }
  const loseJournal = (): void => void (shop.payments = shop.newBackend({ journal: createJournal() }))
  const countRequests = async (work: () => Promise<unknown>): Promise<number> => {
    const before = stripe.ledger.requests.length
    await work()
    return stripe.ledger.requests.length - before
  }
  return { shop, stripe, click, open, subscribe, checkout, loseJournal, countRequests }
}

test('a subscriber gets no page, and signs up again once her subscription has ended', async () => {
  const { shop, stripe, click, subscribe } = openSaas()

  const id = await subscribe()
  const subscription = { id, status: 'active', prices: ['price_pro'] }
  expect(await click({ stripe: TEAM })).toMatchObject({ orderId: 'plan:ada:1', status: 'subscribed', subscription })

  stripe.cancelSubscription(id)
  const returnUrl = (orderId: string): string => `https://saas.example/thanks?order=${orderId}`
  expect(await click({ returnUrl })).toMatchObject({ orderId: 'plan:ada:2', status: 'requires-action' })
  expect(stripe.ledger.sessions.at(-1)?.success_url).toBe(returnUrl('plan:ada:2'))
  expect(shop.told).toEqual(['plan:ada:1'])
  expect(shop.errors).toEqual([])
})

test.each([
  ['past_due', 'subscribed'],
  ['unpaid', 'subscribed'],
  ['paused', 'subscribed'],
  ['incomplete', 'subscribed'],
  ['incomplete_expired', 'requires-action'],
  ['canceled', 'requires-action'],
] as const)('a subscription from before billonce that is %s gives %s', async (status, expected) => {
  const { stripe, click } = openSaas()
  stripe.addSubscription({ customer: 'cus_1', price: 'price_pro', status })
  expect((await click()).status).toBe(expected)
})

test.each([
  ['paused', /add a payment method/],
  ['unpaid', /unpaid invoice. Please pay/],
] as const)('tells a subscriber who is %s what to do', async (status, advice) => {
  const { stripe, click } = openSaas()
  stripe.addSubscription({ customer: 'cus_1', price: 'price_pro', status })
  expect(describeCheckout(await click()).message).toMatch(advice)
})

test('reads the sessions and subscriptions of the connected account', async () => {
  const { stripe, click, subscribe, loseJournal } = openSaas()
  const id = await subscribe({ account: 'acct_1' })
  loseJournal()
  expect(await click({ account: 'acct_1' })).toMatchObject({ status: 'subscribed', subscription: { id } })
  await advanceTime(DAY_MS)
  expect(await click({ account: 'acct_1', customer: 'cus_2' })).toMatchObject({ status: 'subscribed' })
  expect(new Set(stripe.ledger.requests.map(({ account }) => account))).toEqual(new Set(['acct_1']))
})

test.each(['the same order', 'a later order'])('an abandoned 3-D Secure stops blocking %s', async (which) => {
  const { stripe, click, open, checkout } = openSaas({ expireDuringPayment: 'let-finish' })

  stripe.paySession(await open(), THREE_D_SECURE)
  await advanceTime(DAY_MS + 59 * 60_000)
  if (which === 'a later order') await checkout('plan:ada:2')
  expect((await click()).status).toBe('processing')

  await advanceTime(60_000)
  stripe.paySession(await open())
  expect((await click()).status).toBe('subscribed')
  expect(stripe.ledger.subscriptions).toHaveLength(1)
})

test('expires the open page once another subscription shows up', async () => {
  const { stripe, click, open } = openSaas()
  const url = await open()
  stripe.addSubscription({ customer: 'cus_1', price: 'price_pro' })
  expect((await click()).status).toBe('subscribed')
  expect(stripe.paySession(url).status).toBe('closed')
})

test('`ignore` passes over add-ons, and never over a subscription of this name', async () => {
  const { stripe, click, subscribe } = openSaas()
  stripe.addSubscription({ customer: 'cus_1', price: 'price_team', metadata: { kind: 'add-on' } })
  expect((await click({ ignore: () => Promise.resolve(false) })).status).toBe('subscribed')
  const id = await subscribe({ ignore: ({ metadata }) => metadata['kind'] === 'add-on' })
  expect(await click({ ignore: () => true })).toMatchObject({ status: 'subscribed', subscription: { id } })
})

test('gives the client secret of the embedded form', async () => {
  const { shop, stripe } = openSaas()
  const params = { stripe: { ...PRO, ui_mode: 'embedded_page' }, customer: 'cus_1' } as const
  const answer = await settled(shop.payments.signUp('plan:ada', params))
  expect(answer.status === 'requires-action' && stripe.paySession(answer.clientSecret).status).toBe('paid')
})

test('only the first subscription of a name has a trial, also after a lost journal', async () => {
  const { stripe, subscribe, loseJournal } = openSaas()
  const params = { stripe: { ...PRO, subscription_data: { trial_period_days: 14, metadata: { user: 'ada' } } } }
  stripe.addSubscription({ customer: 'cus_1', price: 'price_pro', status: 'canceled' })

  stripe.cancelSubscription(await subscribe(params))
  loseJournal()
  await subscribe(params)
  expect(stripe.ledger.subscriptions.slice(1)).toMatchObject([
    { trial_end: expect.any(Number) },
    { trial_end: null, metadata: { user: 'ada' } },
  ])
})

test('a first debit is processing, and after its failure subscription-unpaid until it is canceled', async () => {
  const { shop, stripe, click, open } = openSaas()
  const url = await open()
  stripe.paySession(url, DEBIT)

  expect(await click()).toEqual({ orderId: 'plan:ada:1', status: 'processing' })

  stripe.settle(stripe.sessionIntent(url)?.id ?? '', 'failed')
  const subscription = stripe.ledger.subscriptions[0]?.id ?? ''
  expect(await click()).toEqual({ orderId: 'plan:ada:1', status: 'refused', code: 'subscription-unpaid', subscription })

  stripe.cancelSubscription(subscription)
  await open()
  expect(shop.failed).toEqual(['plan:ada:1: subscription-unpaid'])
  expect(shop.told).toEqual([])
})

test.for(['hosted_page', 'embedded_page'])(
  'checkout throws for a subscription in a %s, and names signUp',
  async (uiMode) => {
    const { shop, stripe } = openSaas()
    const params = { stripe: { ...PRO, mode: 'subscription', ui_mode: uiMode } }

    await expect(shop.payments.checkout('plan:ada:1', params)).rejects.toMatchObject({
      name: 'InvalidInputError',
      field: 'stripe.mode',
      message: expect.stringContaining('Use signUp'),
    })

    expect(stripe.ledger.requests).toEqual([])
  },
)

describe('after orders whose IDs the application has chosen', () => {
  test('hands out the session that is open', async () => {
    const { shop, open, checkout } = openSaas()
    await settled(shop.payments.cancel('plan:ada:1'))
    expect(await checkout('plan:ada:2')).toBe(await open())
  })

  test.for([
    { isCanceled: false, subscriptions: 2 },
    { isCanceled: true, subscriptions: 1 },
  ])('a session under an ID of another form can be paid too, unless it is canceled: %j', async (row) => {
    const { shop, stripe, subscribe, checkout } = openSaas()
    const old = await checkout('sign-up-7')
    if (row.isCanceled) await settled(shop.payments.cancel('sign-up-7'))

    await subscribe()
    stripe.paySession(old)

    expect(stripe.ledger.subscriptions).toHaveLength(row.subscriptions)
  })

  test('a pending debit under an ID of another form starts no second subscription', async () => {
    const { shop, stripe, click, checkout } = openSaas()
    stripe.paySession(await checkout('sign-up-7'), DEBIT)

    expect(await settled(shop.payments.find('sign-up-7'))).toMatchObject({ status: 'processing' })
    expect(await click()).toMatchObject({ status: 'subscribed' })
    expect(stripe.ledger.sessions).toHaveLength(1)
  })

  test('continues after any number of canceled orders', async () => {
    const { shop, click } = openSaas()
    for (let number = 1; number <= 20; number += 1) await settled(shop.payments.cancel(`plan:ada:${number}`))
    expect(await click()).toMatchObject({ orderId: 'plan:ada:21', status: 'requires-action' })
  })

  test('expires a session that the journal does not know, of an order that it has closed', async () => {
    const { shop, stripe, open, checkout } = openSaas()

    await settled(shop.payments.cancel('plan:ada:1'))
    const { payments } = shop
    shop.payments = shop.newBackend({ journal: createJournal() })
    const lost = await checkout('plan:ada:1')
    shop.payments = payments
    await open()
    expect(stripe.paySession(lost).status).toBe('closed')
  })

  test('runs onPaid for an earlier order that was paid and has ended unseen', async () => {
    const { shop, stripe, open, checkout } = openSaas()
    stripe.paySession(await checkout('plan:ada:1'))
    stripe.cancelSubscription(stripe.ledger.subscriptions[0]?.id ?? '')
    expect(await checkout('plan:ada:2')).toEqual(await open())
    expect(shop.told).toEqual(['plan:ada:1'])
  })

  test('leaves the sessions of another scope alone', async () => {
    const { shop, stripe, click, checkout } = openSaas()
    const { payments } = shop
    shop.payments = shop.newBackend({ scope: 'other/test' })
    const other = await checkout('plan:ada:4')
    shop.payments = payments
    expect((await click()).orderId).toBe('plan:ada:1')
    expect(stripe.session(other).status).toBe('open')
  })

  test.each([false, true])('expires the session of an earlier order (journal lost: %s)', async (isLost) => {
    const { stripe, open, checkout, loseJournal } = openSaas()
    const [first, second] = [await checkout('plan:ada:1'), await checkout('plan:ada:9')]
    if (isLost) loseJournal()
    expect(await open()).toEqual(second)
    expect(stripe.paySession(first).status).toBe('closed')
  })

  test('waits for the 3-D Secure of an earlier order', async () => {
    const { stripe, click, checkout } = openSaas({ expireDuringPayment: 'let-finish', completesAfterExpiry: true })
    const first = await checkout('plan:ada:1')
    await checkout('plan:ada:2')
    stripe.paySession(first, THREE_D_SECURE)
    for (const _ of [1, 2]) expect(await click()).toEqual({ orderId: 'plan:ada:1', status: 'processing' })
  })

  test('leaves the sessions of another name alone', async () => {
    const { stripe, click, checkout } = openSaas()
    const other = await checkout('add-on:ada:4')
    expect((await click()).orderId).toBe('plan:ada:1')
    expect(stripe.session(other).status).toBe('open')
  })
})

describe('the upgrade script for sign-ups under other IDs', () => {
  /** Returns the printed lines. */
  async function runScript(shop: Shop, unpaidOrderIds: string[], payments = shop.newBackend()): Promise<string[]> {
    const printed: string[] = []
    const console = { log: (line: string) => void printed.push(line) }

    await settled(runBlock('docs/upgrading.md', 'unpaidOrderIds', { payments, unpaidOrderIds, console }, 'undefined'))
    return printed
  }

  test('continues after an unpaid subscription, and leaves each customer one subscription', async () => {
    const { shop, stripe, checkout } = openSaas()
    const createdAt = new Date(Date.now() - DAY_MS)
    const signUp = (name: string) =>
      settled(shop.payments.signUp(`plan:${name}`, { stripe: PRO, customer: `cus_${name}`, createdAt }))
    const listLive = (name: string) =>
      stripe.ledger.subscriptions.filter(({ customer, status }) => customer === `cus_${name}` && status !== 'canceled')

    const names = ['paid', 'debit', 'unpaid', 'open']
    const ids = names.map((name) => `old-${name}`)
    const paid = await checkout('old-paid', 'cus_paid')
    const debit = await checkout('old-debit', 'cus_debit')
    const unpaid = await checkout('old-unpaid', 'cus_unpaid')
    const open = await checkout('old-open', 'cus_open')
    stripe.paySession(paid, VISA)
    stripe.paySession(debit, DEBIT)
    stripe.paySession(unpaid, DEBIT)
    stripe.settle(stripe.sessionIntent(unpaid)?.id ?? '', 'failed')
    const subscription = listLive('unpaid')[0]?.id ?? ''

    expect(await runScript(shop, ids)).toEqual([
      'old-debit: processing',
      expect.stringMatching(`^old-unpaid: SubscriptionUnpaidError: .*${subscription}`),
    ])
    expect(stripe.session(open).status).toBe('expired')
    expect(stripe.sessionIntent(debit)?.status).toBe('processing')
    expect(await signUp('unpaid')).toMatchObject({ status: 'subscribed' })

    stripe.cancelSubscription(subscription)
    stripe.settle(stripe.sessionIntent(debit)?.id ?? '', 'succeeded')
    expect(await runScript(shop, ids)).toEqual([])
    expect(shop.told).toEqual(['old-paid', 'old-debit'])

    for (const name of names) {
      const answer = await signUp(name)
      if (answer.status === 'requires-action') stripe.paySession(answer.url)
    }
    stripe.paySession(open)

    expect(names.map((name) => listLive(name).length)).toEqual([1, 1, 1, 1])
    expect(stripe.ledger.subscriptions).toHaveLength(5)
  })

  test('prints an order in 3-D Secure, which signUp does not wait for, until it is closed with force', async () => {
    const { shop, stripe, click, checkout } = openSaas({ expireDuringPayment: 'let-finish' })
    stripe.paySession(await checkout('sign-up-7'), THREE_D_SECURE)

    expect(await runScript(shop, ['sign-up-7'])).toEqual(['sign-up-7: processing'])
    expect(await click()).toMatchObject({ status: 'requires-action' })

    await advanceTime(HOUR_MS)
    await settled(shop.payments.cancel('sign-up-7', { force: { by: 'Ada', why: 'abandoned' } }))
    expect(await runScript(shop, ['sign-up-7'])).toEqual([])
  })

  test.for([
    ['is down', () => Promise.reject(new TypeError('fetch failed'))],
    ['rejects the key', () => Promise.resolve(Response.json({ error: { code: 'api_key_expired' } }, { status: 401 }))],
  ] as const)('prints every order while Stripe %s', async ([, fetch]) => {
    const { shop, stripe, checkout } = openSaas()
    const ids = ['sign-up-7', 'sign-up-8']
    const urls = [await checkout('sign-up-7'), await checkout('sign-up-8', 'cus_2')]

    const printed = await runScript(shop, ids, shop.newBackend({ fetch }))
    expect(printed).toEqual(ids.map((id) => expect.stringMatching(`^${id}: .*Error`)))

    expect(await runScript(shop, ids)).toEqual([])
    expect(urls.map((url) => stripe.session(url).status)).toEqual(['expired', 'expired'])
  })
})

test('recovers a lost sign-up, and runs its onPaid', async () => {
  const { shop, stripe, click, subscribe, loseJournal } = openSaas()
  stripe.cancelSubscription(await subscribe())
  await subscribe()
  loseJournal()
  shop.told.length = 0
  expect(await click()).toMatchObject({ orderId: 'plan:ada:2', status: 'subscribed' })
  expect(shop.told).toEqual(['plan:ada:2'])
})

test('finds the subscription of an earlier customer ID by its metadata', async () => {
  const { shop, stripe, click, subscribe } = openSaas()

  const id = await subscribe()
  await click()
  // The search is a minute late.
  expect((await click({ customer: 'cus_2' })).status).toBe('checking')
  expect(shop.errors).toHaveLength(1)

  await advanceTime(DAY_MS)
  expect(await click({ customer: 'cus_2' })).toMatchObject({ status: 'subscribed', subscription: { id } })

  stripe.cancelSubscription(id)
  expect(await click({ customer: 'cus_2' })).toMatchObject({ orderId: 'plan:ada:2', status: 'requires-action' })
})

test('a lost journal and another customer ID still give no second subscription', async () => {
  const { stripe, click, subscribe, loseJournal } = openSaas()
  const id = await subscribe()
  await advanceTime(DAY_MS)
  loseJournal()
  expect(await click({ customer: 'cus_2' })).toMatchObject({ status: 'subscribed', subscription: { id } })
  stripe.faults.add(loseRequest({ kind: 'search-subscriptions' }))
  expect((await click({ customer: 'cus_2' })).status).toBe('checking')
})

test('knows a subscription by its session if its metadata was removed', async () => {
  const { shop, stripe, open, subscribe } = openSaas()

  stripe.cancelSubscription(await subscribe())
  const withoutMetadata: typeof fetch = async (input, init) => {
    const response = await stripe.fetch(input, init)
    const body = await response.text()
    return new Response(body.includes('/v1/subscriptions') ? body.replaceAll('billonce_', 'old_') : body, response)
  }
  shop.payments = shop.newBackend({ fetch: withoutMetadata })
  expect(stripe.session(await open()).metadata).toMatchObject({ billonce_order: 'plan:ada:2' })
})

test.each([false, true])(
  'makes no request for each earlier sign-up (journal lost: %s)',
  { tags: 'full' },
  async (isLost) => {
    const countAfter = async (signUps: number): Promise<number> => {
      const { stripe, open, subscribe, loseJournal, countRequests } = openSaas()
      for (let count = 0; count < signUps; count += 1) stripe.cancelSubscription(await subscribe())
      if (isLost) loseJournal()
      return await countRequests(open)
    }
    expect(await countAfter(6)).toBe(await countAfter(1))
  },
)

test("a subscriber's click takes two requests", async () => {
  const { click, subscribe, countRequests } = openSaas()
  await subscribe()
  await click()
  expect(await countRequests(click)).toBe(2)
})

describe('creates no session', () => {
  const isList = (path: string) => ({ when: (request: { path: string }) => request.path.includes(path) })

  test.each([
    ['the list of subscriptions is down', loseRequest(isList('v1/subscriptions')), 'checking', 0],
    ['the list of sessions is down', loseRequest(isList('v1/checkout/sessions')), 'checking', 0],
    ['the secret key has expired', expiredKey(), 'checking', 1],
    ['Stripe does not know the customer', stripeError(400, { param: 'customer' }), 'refused', 1],
  ])('if %s', async (_, fault, status, errors) => {
    const { shop, stripe, click } = openSaas()
    stripe.faults.add(fault)
    expect((await click()).status).toEqual(status)
    expect(shop.errors).toHaveLength(errors)
    expect(stripe.ledger.sessions).toEqual([])
  })

  test.each([{ customer: undefined }, { stripe: { ...PRO, mode: 'payment' } }, { ignore: true }, { plan: 'pro' }])(
    'and sends nothing for %o',
    async (params) => {
      const { stripe, click } = openSaas()
      await expect(click(params as never)).rejects.toBeInstanceOf(InvalidInputError)
      expect(stripe.ledger.requests).toEqual([])
    },
  )
})

test('the customer reads what her click has done', async () => {
  const { shop, stripe, click, subscribe } = openSaas()
  const read = async (params?: Partial<SignUpParams>): Promise<string> => describeCheckout(await click(params)).message

  expect(await read({ stripe: item('price_typo') })).toMatch(/nothing was bought. Please contact us/)

  const id = await subscribe()
  expect(await read({ stripe: TEAM })).toMatch(/already have a subscription, so nothing new was bought.$/)

  stripe.renew(id, 'pm_card_chargeDeclined')
  expect(await read()).toMatch(/unpaid invoice/)

  const paid = await settled(
    checkoutInAnyMode(shop.payments, 'plan:ada:1', { stripe: { ...PRO, mode: 'subscription' }, customer: 'cus_1' }),
  )
  expect(describeCheckout(paid).message).toMatch(/nothing new was bought/)

  stripe.faults.add(loseRequest())
  expect(await read()).toMatch(/can't take payments just now. Please try again/)
  for (const describe of [describeAnswer, describeCheckout])
    expect(describe({ status: 'processing' }).message).toMatch(/pending.*voucher/)
})

describe("nextOrderId with used: 'fulfilled'", () => {
  function setUp() {
    const { shop, stripe } = openSaas()
    const next = (): Promise<string> => shop.payments.nextOrderId('pack:ada', { used: 'fulfilled' })
    const buy = async (): Promise<void> => {
      const id = await next()
      await settled(shop.payments.checkout(id, { stripe: item('price_pack') }))
      stripe.paySession(stripe.ledger.sessions.at(-1)?.id ?? '')
      await settled(shop.payments.find(id))
    }
    return { shop, next, buy }
  }

  test('moves on only once onPaid has succeeded', async () => {
    const { shop, next, buy } = setUp()

    await buy()
    const working = shop.payments
    shop.payments = shop.newBackend({ onPaid: () => Promise.reject(new Error('The database is down.')) })
    await buy()
    expect(await next()).toBe('pack:ada:2')

    await advanceTime(DAY_MS)
    await settled(working.resume())
    expect(await next()).toBe('pack:ada:3')
    expect(shop.told).toEqual(['pack:ada:1', 'pack:ada:2'])
  })

  test('finds the end of any number of orders, and reads few of a thousand', { tags: 'full' }, async () => {
    const { shop, next } = setUp()
    const close = (number: number): Promise<unknown> =>
      shop.payments.charge(`pack:ada:${number}`, { amount: 0, currency: 'eur', createdAt: new Date() })

    for (let number = 1; number <= 1000; number += 1) {
      await close(number)
      if (number <= 40) expect(await next()).toBe(`pack:ada:${number + 1}`)
    }
    const history = vi.spyOn(shop.journal, 'history')
    expect(await next()).toBe('pack:ada:1001')
    expect(history.mock.calls.length).toBeLessThan(30)
  })
})
