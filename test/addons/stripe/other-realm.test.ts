import { expect, test } from 'vitest'
import { parseCreatedAt } from '../../../src/addons/stripe/order/input.ts'
import { createForeignDate } from '../../support/other-realm.ts'
import { settled, virtualTime } from '../../support/world.ts'
import { openShop } from './shop.ts'

virtualTime()

test('accepts a Date from another realm as createdAt, unless it is invalid', () => {
  expect(parseCreatedAt(createForeignDate(Date.now()), Date.now())).toBe(Date.now())
  expect(parseCreatedAt(createForeignDate(NaN), Date.now())).toBeUndefined()
})

test('restore() accepts a Date from another realm as since, even in 1970', async () => {
  const { payments, stripe } = openShop()
  await settled(payments.restore({ since: createForeignDate(0) }))
  expect(stripe.ledger.requests).not.toEqual([])
})
