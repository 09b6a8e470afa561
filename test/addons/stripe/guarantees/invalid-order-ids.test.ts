/** Order IDs of the wrong type or size. */
import { InvalidInputError } from 'billonce'
import type { StripePayments } from 'billonce/stripe'
import { describe, expect, test, vi } from 'vitest'
import { settled, virtualTime } from '../../../support/world.ts'
import { chairs, openShop } from '../shop.ts'
import { saveCard, VISA } from './actions.ts'

virtualTime()

const SESSION = { customer: 'cus_1', stripe: { line_items: [{ price: 'price_1', quantity: 1 }] } }

describe.each<[string, (payments: StripePayments, id: string) => Promise<unknown>]>([
  ['charge', (payments, id) => payments.charge(id, { ...chairs, customer: 'cus_1', paymentMethod: 'pm_1' })],
  ['checkout', (payments, id) => payments.checkout(id, SESSION)],
  ['signUp', (payments, id) => payments.signUp(id, SESSION)],
  ['find', (payments, id) => payments.find(id)],
  ['cancel', (payments, id) => payments.cancel(id)],
  ['refund', (payments, id) => payments.refund(id, { id: 'return-7' })],
  ['nextOrderId', (payments, id) => payments.nextOrderId(id, { used: [] })],
])('%s', (_, call) => {
  test('throws for an invalid ID before it asks the journal or Stripe', async () => {
    const shop = openShop({ backend: { checkout: true } })
    const history = vi.spyOn(shop.journal, 'history')

    for (const id of [991, 991n, undefined, null, {}, ['may'], 'é'.repeat(10_000_000)]) {
      const error = await settled(call(shop.payments, id as string).catch((thrown: unknown) => thrown))
      expect(error).toBeInstanceOf(InvalidInputError)
      expect((error as InvalidInputError).field).toMatch(/^(operationId|name|prefix)$/)
    }

    expect(history.mock.calls).toHaveLength(0)
    expect(shop.stripe.ledger.requests).toHaveLength(0)
  })
})

test.each([
  ['a line end', 'may', 'may\r'],
  ['padding', 'may', 'may'.padEnd(1000)],
  ['decomposed accents', 'é'.repeat(255), 'é'.repeat(255).normalize('NFD')],
])('an ID with %s finds the stored order', async (_, stored, given) => {
  const shop = openShop()
  const order = { ...chairs, customer: 'cus_1', paymentMethod: saveCard(shop, VISA) }
  const paid = await settled(shop.payments.charge(stored, order))

  expect(await settled(shop.payments.find(given))).toEqual(paid)
  expect(await settled(shop.payments.charge(given, order))).toEqual(paid)
  expect(await settled(shop.payments.cancel(given))).toBe('paid')
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})
