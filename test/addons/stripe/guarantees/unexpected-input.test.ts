/** Responses that are not Stripe's, entries of a later version, and requests that are not about an order. */
import { status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { settled, virtualTime } from '../../../support/world.ts'
import { openShop } from '../shop.ts'
import { countRequests, ID, postCharge, runCron, runJob, saveCard, VISA } from './actions.ts'

virtualTime()

test.each(['create', 'confirm'])(
  'returns "checking" without retrying when a proxy responds to the %s request with 400',
  async (kind) => {
    const shop = openShop({ stripe: { faults: [status(400, { kind })] } })
    expect(await runJob(shop, saveCard(shop, VISA))).toMatchObject({ status: 'checking' })
    expect(countRequests(shop, kind)).toBe(1)
    shop.stripe.faults.clear()
    await runCron(shop)
    expect(shop.told).toEqual([ID])
  },
)

test('returns "checking" without retrying when a proxy responds to a refund with 400', async () => {
  const shop = openShop({ stripe: { faults: [status(400, { kind: 'refund' })] } })
  await postCharge(shop, VISA)
  expect(await settled(shop.payments.refund(ID, { id: 'return-7' }))).toEqual({ status: 'checking' })
  expect(countRequests(shop, 'refund')).toBe(1)
})

test("does not report the browser's HEAD connectivity check to onError", async () => {
  const shop = openShop()
  expect((await shop.ask('', { method: 'HEAD' })).status).toBe(404)
  expect(shop.errors).toEqual([])
})
