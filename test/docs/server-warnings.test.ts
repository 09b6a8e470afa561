/** Two warnings of the manual about a server's responses: the harm that each names, and that its advice prevents it. */
import { apiDialect, standard } from 'billonce'
import type { ApiWrite } from 'billonce'
import { findAlerts } from 'billonce/admin'
import { expect, test } from 'vitest'
import { DAY_MS } from '../../src/core/model/time.ts'
import { advanceTime, coffee, settled, setUp, virtualTime } from '../support/world.ts'

virtualTime()

test.each([
  ['"not found"', 'rejected', () => Response.json({ error: { code: 'not_found' } }, { status: 404 })],
  ['an empty 404', 'unknown', () => new Response(null, { status: 404 })],
])('options.md: a look-up that gives %s for an expired key leaves a paid charge %s', async (_, status, lookUp) => {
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
})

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
])('your-own-api.md: if read counts %j as success, %i of two journals get free credits', async (successes, free) => {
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
})
