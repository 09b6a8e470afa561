/** Under Jest, a Date that Node creates belongs to another realm than the library's. */
import { runInNewContext } from 'node:vm'
import { expect, test } from 'vitest'
import { readExpiryMs } from '../../../src/addons/credits/input.ts'
import { parseCreatedAt } from '../../../src/addons/stripe/order/input.ts'
import { openShop } from '../../addons/stripe/shop.ts'
import { settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const createForeignDate = (atMs: number): Date => runInNewContext(`new Date(${atMs})`)

test('sends a Date of another realm as occurredAt and in metadata', async () => {
  const { billing, fakeApi } = setUp()
  const at = createForeignDate(Date.now())
  await settled(
    billing.recordUsage({ meter: 'pages', quantity: 2, occurredAt: at, metadata: { at } }, { operationId: 'job-1' }),
  )

  const iso = at.toISOString()
  expect(fakeApi.ledger.effects).toMatchObject([{ params: { occurredAt: iso, metadata: { at: iso } } }])
})

test('reads it as createdAt, unless it is invalid', () => {
  expect(parseCreatedAt(createForeignDate(Date.now()), Date.now())).toBe(Date.now())
  expect(parseCreatedAt(createForeignDate(NaN), Date.now())).toBeUndefined()
})

test('reads it as expiresAt, even in the year 9999', () => {
  const atMs = Date.UTC(9999, 0)
  expect(readExpiryMs(createForeignDate(atMs))).toBe(atMs)
})

test('reads it as since, even in 1970', async () => {
  const { payments, stripe } = openShop()
  await settled(payments.restore({ since: createForeignDate(0) }))
  expect(stripe.ledger.requests).not.toEqual([])
})
