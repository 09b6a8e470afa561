/** How often a payment reads and writes the journal, and what works without the right to write. */
import { memoryJournal } from 'billonce'
import { describe, expect, test, vi } from 'vitest'
import { chairs, entryOf, openShop, order } from './shop.ts'
import type { Shop } from './shop.ts'

const { operationId } = order
const pay = (shop: Shop, more: object = {}, payments = shop.payments) =>
  payments.charge(operationId, { ...chairs, paymentMethod: 'pm_card_visa', createdAt: new Date(), ...more })

test('a new order is not read first, and takes three writes if no process has onPaid', async () => {
  const shop = openShop({ backend: { onPaid: undefined, onFailed: undefined } })
  const spies = (['history', 'insert', 'replace'] as const).map((name) => vi.spyOn(shop.journal, name))
  expect((await pay(shop)).status).toBe('paid')
  expect(spies.map(({ mock }) => mock.calls.length)).toEqual([0, 1, 2])
  expect(await entryOf(shop)).toMatchObject({ state: 'succeeded' })
})

test('a recent order that is already paid sends nothing', async () => {
  const shop = openShop()
  await pay(shop)
  const { length } = shop.stripe.ledger.requests
  expect((await pay(shop, { paymentMethod: 'pm_card_mastercard' }, shop.newBackend())).status).toBe('paid')
  expect(shop.stripe.ledger.requests).toHaveLength(length)
  expect(shop.told).toEqual([operationId])
})

test('a payment after a canceled PaymentIntent is noted as the only one', async () => {
  const shop = openShop()
  await pay(shop, { amount: 4000, paymentMethod: 'pm_card_chargeDeclined' })
  await pay(shop)
  expect(await entryOf(shop)).toMatchObject({ revision: 2, state: 'succeeded', notes: { isOnlyPayment: true } })
})

describe('while the record of callbacks cannot be written', () => {
  const setUp = async (card: string) => {
    const journal = memoryJournal()
    const shop = openShop({ journal })
    const headers = { 'content-type': 'application/json', 'idempotency-key': 'key-1' }
    const body = JSON.stringify({ ...order, ...chairs, paymentMethod: shop.stripe.token(card) })
    const withoutCallbacks = shop.newBackend({ onPaid: undefined, onFailed: undefined })
    await withoutCallbacks.handle(new Request('https://shop.example/charges', { method: 'POST', headers, body }))
    const insert = vi.spyOn(journal, 'insert').mockRejectedValue(new Error('permission denied'))
    return { shop, insert }
  }

  test('find and the status route report a paid order', async () => {
    const { shop, insert } = await setUp('pm_card_visa')
    expect((await shop.payments.find(operationId))?.status).toBe('paid')
    expect(await (await shop.ask(`charges/${operationId}`)).json()).toMatchObject({ status: 'succeeded' })
    expect(insert).toHaveBeenCalledTimes(1)
  })

  test('find stores no payment, which a process without onPaid would mark as done', async () => {
    const { shop } = await setUp('pm_sepaDebit_successDelayed_de')
    const entry = await entryOf(shop)
    shop.stripe.settle(entry?.state === 'accepted' ? entry.receipt.id : '')
    await expect(shop.payments.find(operationId)).rejects.toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE' })
    expect(await entryOf(shop)).toMatchObject({ receipt: { status: 'processing' } })
  })
})
