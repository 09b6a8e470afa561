/** Each class of a provider's errors, at the first attempt and after an attempt that may have paid. */
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import type { Square } from 'square'
import { describe, expect, test, vi } from 'vitest'
import { DAY_MS, MINUTE_MS } from '../../../../src/core/util/time.ts'
import { casesOfRun } from '../../../support/length.ts'
import { failAfterwards, loseRequest, loseResponse, respondWith } from '../../../support/providers/index.ts'
import type { Fault } from '../../../support/providers/index.ts'
import { settled, virtualTime } from '../../../support/world.ts'
import { createTry, ORDER } from '../shop.ts'
import { CARDS, HOSTED, NAMES, openShopAt } from './provider-shop.ts'
import type { Name } from './provider-shop.ts'

virtualTime()

const CHECKING = '503 checking'
const DECLINED = '402 declined'
const NEW_CARD = '402 new-card-needed'
const NOT_POSSIBLE = '422 not-possible'

/** `alerted` is what the alert of a `not-possible` has to name. */
type Row = [name: Name, error: string, page: string, fault: Fault, alerted: string]

function atCheckoutCom(codes: string, page: string): Row {
  return ['checkoutCom', codes, page, respondWith(422, { error_codes: codes.split(' ') }), codes]
}

function atMollie(name: Name, status: number, field: string | undefined, page: string): Row {
  const fault = respondWith(status, { status, title: 'Error', detail: 'It failed.', field })
  return [name, `${status} ${field ?? 'without a field'}`, page, fault, field ?? '']
}

function atSquare(status: number, category: string, codes: string, page: string): Row {
  const errors = codes.split(' ').map((code) => ({ category, code }))
  return ['square', `${status} ${codes}`, page, respondWith(status, { errors }), status === 400 ? codes : '']
}

function atPaystack(status: number, code: string): Row {
  const fault = respondWith(status, { status: false, message: 'It failed.', code })
  return ['paystack', `${status} ${code}`, NOT_POSSIBLE, fault, status === 400 ? code : '']
}

function atRazorpay(status: number, code: string): Row {
  const fault = respondWith(status, { error: { code, description: 'It failed.' } })
  return ['razorpay', `${status} ${code}`, NOT_POSSIBLE, fault, status === 400 ? code : '']
}

const malformedKey = respondWith(400, { status: 400, title: 'Bad Request', detail: 'Invalid Authorization header' })

/** Square replays a success before it looks at the card, so these cannot follow an attempt that has paid. */
const SQUARE_DECLINES = [
  atSquare(400, 'PAYMENT_METHOD_ERROR', 'GENERIC_DECLINE', DECLINED),
  atSquare(402, 'PAYMENT_METHOD_ERROR', 'GENERIC_DECLINE', DECLINED),
  atSquare(402, 'PAYMENT_METHOD_ERROR', 'GENERIC_DECLINE CVV_FAILURE', '402 incorrect_cvc'),
  atSquare(400, 'PAYMENT_METHOD_ERROR', 'INSUFFICIENT_FUNDS', '402 insufficient_funds'),
  atSquare(400, 'PAYMENT_METHOD_ERROR', 'CARD_EXPIRED', '402 expired_card'),
  atSquare(400, 'PAYMENT_METHOD_ERROR', 'CARD_DECLINED_VERIFICATION_REQUIRED', '402 authentication_required'),
]
const CARD_ERRORS: Row[] = [
  ...['token_expired', 'token_invalid', 'token_used', 'token_in_use'].map((code) => atCheckoutCom(code, NEW_CARD)),
  atCheckoutCom('card_expired', '402 expired_card'),
  ...['3ds_not_enabled_for_card', 'card_authorization_failed', 'card_disabled'].map((code) =>
    atCheckoutCom(code, DECLINED),
  ),
  atCheckoutCom('cvv_invalid', NEW_CARD),
  atCheckoutCom('zip_invalid token_expired', NEW_CARD),
  atCheckoutCom('amount_invalid', NOT_POSSIBLE),
  atCheckoutCom('processing_channel_id_required', NOT_POSSIBLE),
  ['checkoutCom', '401', NOT_POSSIBLE, () => new Response(null, { status: 401 }), ''],
  ['checkoutCom', '429', NOT_POSSIBLE, respondWith(429), ''],
  ['checkoutCom', '429 duplicate_request', CHECKING, respondWith(429, { error_codes: ['duplicate_request'] }), ''],
  ['checkoutCom', '409', CHECKING, respondWith(409), ''],
  ['checkoutCom', '502', CHECKING, respondWith(502), ''],
  ['mollieCards', 'a malformed API key', NOT_POSSIBLE, malformedKey, 'unauthorized'],
  atMollie('mollieCards', 422, undefined, DECLINED),
  atMollie('mollieCards', 422, 'cardToken', NEW_CARD),
  atMollie('mollieCards', 422, 'amount', NOT_POSSIBLE),
  ...[401, 403, 429].map((status) => atMollie('mollieCards', status, undefined, NOT_POSSIBLE)),
  ...[400, 409, 503].map((status) => atMollie('mollieCards', status, undefined, CHECKING)),
  ...['CARD_TOKEN_EXPIRED', 'CARD_TOKEN_USED', 'INVALID_CARD_DATA'].map((code) =>
    atSquare(400, 'INVALID_REQUEST_ERROR', code, NEW_CARD),
  ),
  ...['INVALID_FEES', 'INVALID_LOCATION', 'INSUFFICIENT_PERMISSIONS', 'PAYMENT_LIMIT_EXCEEDED'].map((code) =>
    atSquare(400, 'PAYMENT_METHOD_ERROR', code, NOT_POSSIBLE),
  ),
  atSquare(400, 'INVALID_REQUEST_ERROR', 'INVALID_VALUE', NOT_POSSIBLE),
  atSquare(403, 'INVALID_REQUEST_ERROR', 'CARD_PROCESSING_NOT_ENABLED', NOT_POSSIBLE),
  atSquare(401, 'AUTHENTICATION_ERROR', 'UNAUTHORIZED', NOT_POSSIBLE),
  atSquare(403, 'AUTHENTICATION_ERROR', 'INSUFFICIENT_SCOPES', NOT_POSSIBLE),
  atSquare(429, 'RATE_LIMIT_ERROR', 'RATE_LIMITED', NOT_POSSIBLE),
  atSquare(400, 'INVALID_REQUEST_ERROR', 'IDEMPOTENCY_KEY_REUSED', CHECKING),
  atSquare(400, 'PAYMENT_METHOD_ERROR', 'TEMPORARY_ERROR', CHECKING),
  atSquare(402, 'PAYMENT_METHOD_ERROR', 'GENERIC_DECLINE TEMPORARY_ERROR', CHECKING),
  atSquare(409, 'INVALID_REQUEST_ERROR', 'CONFLICT', CHECKING),
  atSquare(500, 'API_ERROR', 'INTERNAL_SERVER_ERROR', CHECKING),
]
const SESSION_ERRORS: Row[] = [
  ['mollie', 'a malformed API key', NOT_POSSIBLE, malformedKey, 'unauthorized'],
  atMollie('mollie', 422, 'amount', NOT_POSSIBLE),
  ...[400, 401, 403, 422, 429, 503].map((status) => atMollie('mollie', status, undefined, NOT_POSSIBLE)),
  atPaystack(400, 'missing_params'),
  atPaystack(400, 'duplicate_reference'),
  ...[401, 404, 429, 500].map((status) => atPaystack(status, 'unknown')),
  ...[400, 401, 429].map((status) => atRazorpay(status, 'BAD_REQUEST_ERROR')),
  atRazorpay(500, 'SERVER_ERROR'),
]
const UNCLEAR: [what: string, fault: Fault][] = [
  ['a lost response', loseResponse],
  ['a 500', failAfterwards(500)],
]

describe('at the first attempt', () => {
  test.each(casesOfRun([...CARD_ERRORS, ...SQUARE_DECLINES, ...SESSION_ERRORS]))(
    '%s: %s gives %s',
    async (name, _error, page, fault, alerted) => {
      const shop = openShopAt(name)
      shop.provider.onPost = fault

      expect(await shop.pay()).toBe(page)
      if (page === CHECKING) {
        expect(await shop.pay('ok-2')).toBe(CHECKING)
        expect(JSON.stringify(shop.provider.posts)).not.toContain('ok-2')
        return
      }
      expect(await shop.listAlerts()).toEqual(page === NOT_POSSIBLE ? [expect.stringContaining(alerted)] : [])

      shop.provider.onPost = undefined
      await shop.pay(undefined, 'click-2')
      shop.provider.pay()
      expect(await shop.ask()).toBe('200 succeeded 5000')
      expect(shop.provider.charges).toHaveLength(1)
      expect(shop.receipts).toHaveLength(1)
    },
  )

  test.each(NAMES)('%s: wrong credentials give not-possible, with an alert', async (name) => {
    const shop = openShopAt(name, { client: { credentials: { authorization: 'Bearer wrong' } } })
    expect(await shop.pay()).toBe(NOT_POSSIBLE)
    expect(await shop.listAlerts()).toHaveLength(1)
  })

  test.each<[name: Name, token: string, page: string]>([
    ['checkoutCom', 'declined', DECLINED],
    ['mollieCards', 'possible_fraud', DECLINED],
    ['mollieCards', 'insufficient_funds', '402 insufficient_funds'],
    ['mollieCards', 'card_expired', '402 expired_card'],
    ['mollieCards', 'invalid_cvv', '402 incorrect_cvc'],
    ['mollieCards', 'authentication_failed', '402 authentication_required'],
    ['square', 'GENERIC_DECLINE', DECLINED],
    ['square', 'CVV_FAILURE', '402 incorrect_cvc'],
    ['square', 'INVALID_LOCATION', NOT_POSSIBLE],
  ])('%s: a payment that fails with %s gives %s', async (name, token, page) => {
    const shop = openShopAt(name)
    expect(await shop.pay(token)).toBe(page)
    expect(await shop.buy()).toBe('200 succeeded 5000')
  })
})

describe.each(casesOfRun(UNCLEAR))('after %s', (_what, unclear) => {
  test.each(casesOfRun(CARD_ERRORS))(
    '%s: %s is no failure, and allows no other card',
    async (name, _error, _page, fault) => {
      const shop = openShopAt(name)
      shop.provider.nextPosts.push(unclear)
      shop.provider.onPost = fault

      expect(await shop.pay()).toEqual(CHECKING)
      expect(await shop.ask(300_000)).toEqual(CHECKING)
      expect(await shop.ask(7_200_000)).toEqual(CHECKING)
      expect(shop.provider.posts.length).toBeGreaterThan(1)
      expect(await shop.listAlerts()).toEqual([expect.stringMatching(/^unknown/)])

      // A click may resume the first try, but never sends its own card.
      shop.provider.onPost = undefined
      expect(await shop.pay('ok-2')).toBe(CHECKING)
      await shop.ask(5000)
      expect(shop.provider.charges).toHaveLength(1)
    },
  )

  test.each(CARDS)('%s: the repeat with the same key ships once', async (name) => {
    const shop = openShopAt(name)
    shop.provider.nextPosts.push(unclear)
    expect(await shop.buy()).toBe('200 succeeded 5000')
    expect(shop.provider.posts).toHaveLength(2)
    expect(shop.provider.charges).toHaveLength(1)
    expect(shop.receipts).toHaveLength(1)
  })

  test.each(CARDS)('%s: a used token is no decline if the provider has not kept the key', async (name) => {
    const shop = openShopAt(name)
    shop.provider.nextPosts.push(unclear, (forward) => (shop.provider.keys.clear(), forward()))
    expect(await shop.pay()).toEqual(CHECKING)
    expect(await shop.ask(300_000)).toEqual(CHECKING)
    expect(await shop.pay('ok-2')).toEqual(CHECKING)
    expect(shop.provider.charges).toHaveLength(1)
  })

  test.each(HOSTED)('%s: the order is not locked, and the customer gets a session that ships', async (name) => {
    const shop = openShopAt(name)
    shop.provider.nextPosts.push(unclear)
    await shop.pay()
    expect(await shop.pay(undefined, 'click-2')).toMatch(/^200 requires_action/)
    shop.provider.pay()
    expect(await shop.ask()).toBe('200 succeeded 5000')
  })
})

describe('keys', () => {
  test.each(CARDS)('%s: repeats a lost request', async (name) => {
    const shop = openShopAt(name)
    shop.provider.nextPosts.push(loseRequest)
    expect(await shop.buy()).toBe('200 succeeded 5000')
  })

  test.each(['checkoutCom', 'mollieCards'] as const)('%s: a replayed decline frees the order', async (name) => {
    const shop = openShopAt(name)
    shop.provider.nextPosts.push(loseResponse)
    expect(await shop.pay('declined')).toBe(DECLINED)
    expect(await shop.buy()).toBe('200 succeeded 5000')
  })

  test.each(CARDS)('%s: a key that a lost journal has paid with is no decline', async (name) => {
    const { provider, buy } = openShopAt(name)
    await buy()
    const shop = openShopAt(name, { provider })
    for (const page of [await shop.pay('ok-2'), await shop.ask(300_000), await shop.pay('ok-3')])
      expect(page).toMatch(/^(503 checking|200 processing|200 succeeded)/)
    expect(provider.charges).toHaveLength(1)
  })

  test('mollieCards: stops resending before Mollie forgets the key', async () => {
    const shop = openShopAt('mollieCards')
    shop.provider.onPost = loseResponse
    const startMs = Date.now()
    await shop.pay()
    await shop.ask(45 * 60_000)
    await shop.ask(10 * 60_000)
    expect(Math.floor((shop.provider.posts.at(-1)!.atMs - startMs) / 60_000)).toBe(45)
  })

  test('square: repeats TEMPORARY_ERROR with its key', async () => {
    const shop = openShopAt('square')
    shop.provider.nextPosts.push(atSquare(400, 'PAYMENT_METHOD_ERROR', 'TEMPORARY_ERROR', '')[3])
    expect(await shop.pay()).toBe('200 succeeded 5000')
    expect(shop.provider.posts[1]?.body).toEqual(shop.provider.posts[0]?.body)
  })
})

describe('at a look-up', () => {
  const paystack200 = atPaystack(200, 'transaction_not_found')

  test.each(casesOfRun([...CARD_ERRORS, ...SQUARE_DECLINES, ...SESSION_ERRORS, paystack200]))(
    '%s: %s does not end the payment',
    async (name, _error, _page, fault) => {
      const shop = openShopAt(name)

      const page = await shop.begin()
      shop.provider.capture()
      shop.provider.onGet = fault
      expect(await shop.ask(300_000)).toBe(page)
      await expect(settled(shop.routes.refresh(ORDER))).rejects.toThrow('no answer')

      shop.provider.onGet = undefined
      expect(await shop.ask()).toBe('200 succeeded 5000')
    },
  )
})

test('mollie: refresh does not take a malformed API key for a session that is too old', async () => {
  const shop = openShopAt('mollie')

  await shop.begin()
  vi.setSystemTime(Date.now() + 34 * DAY_MS)
  await settled(shop.billing.resume())
  await shop.pay(undefined, 'click-2')
  shop.provider.pay()
  expect(await shop.ask()).toBe('200 succeeded 5000')

  shop.provider.onGet = malformedKey
  await expect(settled(shop.routes.refresh(ORDER))).rejects.toThrow('no answer')
})

describe('what the shop is told', () => {
  test.each([
    ['try', 3],
    ['plain charge', 21],
  ])('checkoutCom: a flagged %s raises an alert after %i days', async (what, days) => {
    const { billing, listAlerts, pay, provider } = openShopAt('checkoutCom')
    provider.onPost = respondWith(201, { id: 'pay_7', status: 'Authorized', risk: { flagged: true } })

    if (what === 'try') await pay()
    else await settled(billing.charge({ amount: 5000, currency: 'eur', paymentMethod: 'ok' }, { operationId: ORDER }))
    vi.setSystemTime(Date.now() + days * DAY_MS - MINUTE_MS)
    expect(await listAlerts()).toEqual([])

    vi.setSystemTime(Date.now() + MINUTE_MS)
    expect(await listAlerts()).toEqual(['still-processing processing'])
  })

  test('checkoutCom: warns at the first order ID of over 30 characters, and sends each whole', async () => {
    const { provider, readWarnings, send } = openShopAt('checkoutCom')
    const ids = [30, 31, 36].map((length) => 'x'.repeat(length))
    const counts: number[] = []

    for (const operationId of ids) {
      await send(createTry(`ok-${operationId.length}`, { operationId }))
      counts.push(readWarnings().filter((line) => line.includes('American Express')).length)
    }
    expect(counts).toEqual([0, 1, 1])
    expect(provider.charges.map(({ body }) => body.reference)).toEqual(ids)
  })

  test.each([
    ['paystack', 'reference'],
    ['razorpay', 'receipt'],
  ] as const)('%s: the log names a reused %s', async (name, field) => {
    const plain = openShopAt(name, { order: { amount: 1 } })

    expect(await plain.pay()).toBe(NOT_POSSIBLE)
    expect(plain.readLog()).not.toContain('unique')

    const shop = openShopAt(name, { dialect: { body: () => ({ [field]: ORDER }) } })
    await shop.pay()
    shop.order.amount = 7000
    expect(await shop.pay()).toBe(NOT_POSSIBLE)
    expect(shop.readLog()).toContain(`sets ${field}, which has to be unique`)
  })
})

describe('a change of provider', () => {
  const STEPS = '"Change your provider" in docs/production/moving.md'

  test.each([
    ['URL', {}, NOT_POSSIBLE],
    ['name', { endpoint: 'payments' }, '200 requires_action'],
  ])('in the same scope sends nothing and logs the steps, with an endpoint by %s', async (_by, client, page) => {
    const old = openShopAt('checkoutCom', { client })
    await old.begin()
    const shop = openShopAt('square', { client: { ...client, journal: old.options.journal } })
    expect(await shop.pay()).toEqual(expect.stringContaining(page))
    expect(shop.provider.posts).toEqual([])
    expect([shop.readLog(), ...shop.readWarnings()].join()).toContain(STEPS)
  })

  test('a declined order is paid in the new scope, and an open one with the old routes', async () => {
    const old = openShopAt('checkoutCom')

    await old.send(createTry('declined', { operationId: 'order-2' }))
    await old.begin()
    expect(await settled(old.routes.refresh('order-2'))).toMatchObject({ status: 'rejected' })
    expect(await settled(old.routes.refresh(ORDER))).toMatchObject({ status: 'accepted' })

    const shop = openShopAt('square', { id: 'order-2', client: { journal: old.options.journal, scope: 'shop/square' } })
    old.provider.pay()
    expect(await shop.pay()).toBe('200 succeeded 5000')
    expect(await old.ask()).toBe('200 succeeded 5000')
    for (const { provider, receipts } of [old, shop]) {
      expect(provider.charges).toHaveLength(1)
      expect(receipts).toHaveLength(1)
    }
  })
})

describe("Square's package", () => {
  // The package's entry point loads thousands of files, and its export map hides these two.
  const requireInSquare = createRequire(createRequire(import.meta.url).resolve('square'))
  const { ErrorCode } = requireInSquare('./api/types/ErrorCode.js') as Pick<typeof Square, 'ErrorCode'>
  const { ErrorCategory } = requireInSquare('./api/types/ErrorCategory.js') as Pick<typeof Square, 'ErrorCategory'>
  const codes: string[] = Object.values(ErrorCode)

  test('has every code and category that the dialect names', () => {
    const source = readFileSync(new URL('../../../../src/routes/checkout/dialects/square.ts', import.meta.url), 'utf8')
    const named = source.match(/(?<=')[A-Z]+(?:_[A-Z]+)+(?=')|(?<=^ +)[A-Z]+(?:_[A-Z]+)+(?=:)/gm) ?? []
    expect(named).toEqual(expect.arrayContaining(['TEMPORARY_ERROR', 'CVV_FAILURE']))
    expect([...codes, ...Object.values(ErrorCategory)]).toEqual(expect.arrayContaining(named))
  })

  test.each(['PAYMENT_METHOD_ERROR', 'INVALID_REQUEST_ERROR'])(
    'every code as a %s gives a decline, not-possible or an open try',
    { tags: 'full' },
    async (category) => {
      const open: string[] = []

      for (const code of codes) {
        const shop = openShopAt('square')
        shop.provider.onPost = atSquare(400, category, code, '')[3]
        const page = await shop.pay()
        expect(page, code).toMatch(/^(402 \S+|422 not-possible|503 checking)$/)
        if (page === CHECKING) open.push(code)
      }
      expect(open.toSorted()).toEqual(['IDEMPOTENCY_KEY_REUSED', 'TEMPORARY_ERROR'])
    },
  )
})
