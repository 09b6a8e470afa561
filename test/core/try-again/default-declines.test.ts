/** The default dialect, at a server whose middleware frees the key after a 5xx, and marks no response as stored. */
import { standard } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { findAlerts } from 'billonce/admin'
import { loseResponse } from 'billonce/testing'
import { afterEach, expect, test, vi } from 'vitest'
import { DAY_MS } from '../../../src/core/util/time.ts'
import { advanceTime, coffee, FINAL_DECLINES, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()
afterEach(() => void vi.unstubAllGlobals())

const order = { operationId: 'order-1', tryAgain: true }

/** @param first the status of the first request. With a 5xx, that request has paid. Later ones decline the first card */
function setUpShop(first: number, client: Partial<BillingClientOptions> = {}) {
  const presented: string[] = []
  const paid: string[] = []
  const fetch: typeof globalThis.fetch = async (_, init) => {
    const { paymentMethod = 'credits', ...price } = JSON.parse(init?.body as string) as { paymentMethod?: string }
    const status = paymentMethod === 'card-2' ? 200 : presented.length === 0 ? first : 402
    presented.push(paymentMethod)
    if (status === 200 || status >= 500) paid.push(paymentMethod)
    const body = status === 200 ? { ...price, id: 'ch_2', status: 'succeeded' } : { error: { code: 'no' } }
    return Response.json(body, { status })
  }
  const { billing } = setUp({ client: { fetch, ...client } })
  const pay = (paymentMethod: string) => settled(billing.charge({ ...coffee, paymentMethod }, order))
  return { billing, paid, pay, presented }
}

function actAsBrowser(): void {
  vi.stubGlobal('location', new URL('https://shop.test'))
  vi.stubGlobal('navigator', { userAgent: 'Mozilla/5.0' })
}

test.each([undefined, standard()])(
  'sends no second card after a 502 and a decline (%#)',
  { tags: 'full' },
  async (dialect) => {
    const { billing, paid, pay, presented } = setUpShop(502, { dialect })
    billing.start()

    expect(await pay('card-1')).toMatchObject({ status: 'unknown', reason: 'refused-unproven' })
    expect(await pay('card-2')).toMatchObject({ status: 'unknown' })
    await expect(settled(billing.charge(coffee, { operationId: 'order-1', revision: 2 }))).rejects.toThrow(
      'recordedRefusals',
    )
    await advanceTime(DAY_MS)

    expect(paid).toEqual(['card-1'])
    expect(presented.length, 'card networks allow ten attempts a day').toBeLessThanOrEqual(10)
    expect(await settled(findAlerts(billing))).toMatchObject([{ reason: 'unknown' }])
  },
)

test('does not call credits rejected that a 502 has spent', async () => {
  const { billing } = setUpShop(502)
  const outcome = await settled(billing.consumeCredits({ amount: 5 }, { operationId: 'image-1' }))
  expect(outcome).toMatchObject({ status: 'unknown', reason: 'refused-unproven' })
})

test('trusts that decline with recordedRefusals', async () => {
  const { pay } = setUpShop(502, { dialect: standard(FINAL_DECLINES) })
  expect(await pay('card-1')).toMatchObject({ status: 'rejected' })
})

test.each(['a server', 'a browser'])('a decline of the first attempt is final in %s', async (runtime) => {
  if (runtime === 'a browser') actAsBrowser()
  const { paid, pay } = setUpShop(402)

  expect(await pay('card-1')).toMatchObject({ status: 'rejected', rejection: { behindKey: true } })
  expect(await pay('card-2')).toMatchObject({ status: 'succeeded' })
  expect(paid).toEqual(['card-2'])
})

test('a decline after an expired token is final in a browser', async () => {
  actAsBrowser()
  const { pay } = setUpShop(401)

  expect(await pay('card-1')).toMatchObject({ status: 'unknown', reason: 'unauthorized' })
  expect(await pay('card-1')).toMatchObject({ status: 'rejected' })
})

test('a replay of the lost decline is final', async () => {
  const { billing } = setUp({ fakeApi: { faults: [loseResponse({ request: 1 })] } })
  const outcome = await settled(billing.charge({ ...coffee, paymentMethod: 'pm_declined' }, order))
  expect(outcome).toMatchObject({ status: 'rejected', attempts: 2 })
})
