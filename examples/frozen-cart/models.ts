/** A cart, and the orders into which it is frozen. docs/recipes/frozen-cart.md explains these files. */
import mongoose from 'mongoose'

/** Everything that the customer agrees to, as plain JSON. */
export interface Terms {
  goods: unknown
  address: unknown
  /** In minor units. */
  amount: number
  currency: string
  free?: boolean
  cash?: boolean
}

const cartSchema = new mongoose.Schema({
  userId: String,
  orderId: String, // the only order that may start a payment, or the one that was paid
  // With Mongoose's default of [], a concurrent save() of an existing cart would empty this list.
  triedOrderIds: { type: [String], default: undefined }, // every order for which the customer has clicked Pay
  clicks: Number, // counts those clicks. Give it no default, which your existing carts would not match
  paidBy: String, // the payment's ID
})
export const Cart = mongoose.model('Cart', cartSchema)

const orderSchema = new mongoose.Schema<{ _id: string; cartId: string; terms: Terms; createdAt: Date }>({
  _id: String,
  cartId: String,
  terms: Object,
  createdAt: Date,
})
export const CartOrder = mongoose.model('CartOrder', orderSchema)

// So that neither a database crash nor the rollback of a surrounding transaction can undo a write.
export const DURABLE = { writeConcern: { j: true, wtimeout: 5000 }, session: null }

export const loadCart = (id: string) => Cart.findById(id).session(null)
export const loadOrder = (id: string | null | undefined) => CartOrder.findById(id).session(null)
