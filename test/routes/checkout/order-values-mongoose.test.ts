/** Mongoose returns an object for a nested path, even if none of its fields is set. */
import mongoose from 'mongoose'
import { expect, test } from 'vitest'
import { virtualTime } from '../../support/world.ts'
import { openShop } from './shop.ts'

virtualTime()

const { ObjectId } = mongoose.Types
const schema = new mongoose.Schema({ payment: { by: String, card: { id: String } } })
const Order = new mongoose.Mongoose().model('Order', schema)

test.each([
  ['an unset nested path', new Order().payment, 1],
  ['a nested path with a value', new Order({ payment: { card: { id: 'card_1' } } }).payment, 0],
  ['an ObjectId', new ObjectId(), 0],
])('reads %s in paid', async (_, paid, charges) => {
  const { order, pay, provider } = openShop()
  Object.assign(order, { paid })

  expect(await pay('ok')).toMatch(/^200 succeeded/)
  expect(provider.charges).toHaveLength(charges)
})
