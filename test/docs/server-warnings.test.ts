/** Warnings of the manual about a server's responses: the harm that each names, and that its advice prevents it. */
import { apiDialect, standard } from 'billonce'
import type { ApiWrite } from 'billonce'
import { findAlerts } from 'billonce/admin'
import { checkServer } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import { expect, test } from 'vitest'
import { DAY_MS } from '../../src/core/util/time.ts'
import { advanceTime, coffee, settled, setUp, virtualTime } from '../support/world.ts'

virtualTime()

test.each([
  ['"not found"', 'rejected', () => Response.json({ error: { code: 'not_found' } }, { status: 404 })],
  ['an empty 404', 'unknown', () => new Response(null, { status: 404 })],
])(
  'reference/options.md: a look-up that gives %s for an expired key leaves a paid charge %s',
  async (_, status, lookUp) => {
    let charges = 0
    const fetch: typeof globalThis.fetch = async (_url, init) => {
      if (init?.method === 'GET') return lookUp()
      charges += 1
      throw new TypeError('The response was lost.')
    }
    const dialect = standard({ lookUp: { path: ({ key }) => `keys/${key}` } })
    const { billing } = setUp({ client: { dialect, fetch, retry: { maxAttempts: 1 } } })
    await settled(billing.charge(coffee, { operationId: 'order-1' }))

    await advanceTime(3 * DAY_MS)
    for (let launch = 0; launch < 4; launch += 1) await settled(billing.resume())
    await advanceTime(60_000)

    expect(charges).toBe(1)
    expect(await billing.find({ kind: 'charge', operationId: 'order-1' })).toMatchObject({ status })
    expect(await findAlerts(billing)).toMatchObject([{ reason: status }])
  },
)

/**
 * An account with too few credits, as https://github.com/useautumn/autumn responded at commit 187c0a7f: a repeat gets a
 * 409 while the first request runs, and the rejection of that request frees the key.
 */
function createEmptyAccount(): typeof fetch {
  let isRunning = false
  return async () => {
    if (isRunning)
      return Response.json(
        { message: 'This idempotency key is taken', code: 'duplicate_idempotency_key' },
        { status: 409 },
      )

    isRunning = true
    await new Promise((resolve) => setTimeout(resolve, 100))
    isRunning = false
    return Response.json({ message: 'Too few credits', code: 'insufficient_balance' }, { status: 400 })
  }
}

test.each([
  [[200, 409], 1],
  [[200], 0],
])(
  'guides/own-api/your-own-api.md: if read counts %j as success, %i of two journals get free credits',
  async (successes, free) => {
    const read: ApiWrite['read'] = ({ status, json }) => {
      if (successes.includes(status)) return { status: 'succeeded' }
      return json.code === 'insufficient_balance' ? { status: 'rejected' } : undefined
    }
    const dialect = apiDialect({ name: 'credits', key: { header: 'Idempotency-Key' }, writes: { credits: { read } } })
    const client = { dialect, fetch: createEmptyAccount() }
    const spend = () => setUp({ client }).billing.consumeCredits({ amount: 30 }, { operationId: 'image-1' })

    const outcomes = await settled(Promise.all([spend(), spend()]))

    expect(outcomes[0].status).toBe('rejected')
    expect(outcomes.filter(({ status }) => status === 'succeeded')).toHaveLength(free)
  },
)

/** Checks a card route that stores nothing, and passes its key on to Stripe. */
async function checkCardRoute({ reportsUsedKey }: { reportsUsedKey: boolean }) {
  const stripe = createStripe()
  const fetch: typeof globalThis.fetch = async (url, init) => {
    const request = new Request(url, init)
    const { amount, currency, paymentMethod } = await request.json()
    const response = await stripe.fetch('https://api.stripe.com/v1/payment_intents', {
      method: 'POST',
      headers: {
        authorization: 'Bearer sk_test_1',
        'Idempotency-Key': `ada:${request.headers.get('Idempotency-Key')}`,
      },
      body: new URLSearchParams({
        amount,
        currency,
        payment_method: paymentMethod,
        confirm: 'true',
        off_session: 'true',
      }),
    })

    const { id, status, error } = await response.json()
    if (response.ok) return Response.json({ id, status })
    if (reportsUsedKey && response.status === 400 && error.type === 'idempotency_error')
      return Response.json({ error: { code: 'idempotency_key_reused' } }, { status: 422 })
    return Response.json({ error: { code: 'internal' } }, { status: 500 })
  }

  return await settled(
    checkServer({
      client: { baseUrl: 'https://shop.example', scope: 'ada/test', fetch },
      write: (billing, options) => billing.charge({ ...coffee, paymentMethod: 'pm_card_visa' }, options),
      changedWrite: (billing, options) => billing.charge({ ...coffee, paymentMethod: 'pm_card_mastercard' }, options),
      countEffects: () => stripe.ledger.charges.length,
    }),
  )
}

test("guides/own-api/server.md: a card route passes the check if it sends the provider's error for a used key as a 422", async () => {
  const { advice } = await checkCardRoute({ reportsUsedKey: true })

  expect(advice).toEqual([])
})

test("guides/own-api/server.md: a card route fails the check if it sends the provider's error for a used key as a 500", async () => {
  const { advice } = await checkCardRoute({ reportsUsedKey: false })

  expect(advice).toEqual([expect.stringContaining('another body was unknown (no-clear-reply)')])
})
