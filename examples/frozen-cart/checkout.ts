/** Freezes a cart into an order, and lets only the cart's current order start a payment. */
import { createHash } from 'node:crypto'
import { isUnpaid, toOrderId } from './hosted-page.ts' // at Stripe: './stripe.ts'
import { Cart, CartOrder, DURABLE, loadCart, loadOrder, type Terms } from './models.ts'
import { settle } from './settle.ts'

type Order = InstanceType<typeof CartOrder>

/** Returns the order to show on the payment page. Check first that the cart belongs to the visitor. */
export async function checkout(cartId: string, terms: Terms, retries = 3): Promise<Order> {
  const cart = await loadCart(cartId).orFail()
  if (cart.paidBy) return loadOrder(cart.orderId).orFail()

  const hash = createHash('sha256')
    .update(JSON.stringify([cart.id, terms]))
    .digest('hex')
  const wantedId = await toOrderId(hash.slice(0, 24)) // providers limit the length of an order ID
  const fields = { cartId: cart.id, terms, createdAt: new Date() }
  await CartOrder.updateOne({ _id: wantedId }, { $setOnInsert: fields }, { upsert: true }).setOptions(DURABLE)

  const orderId = await chooseOrderId(cart, wantedId)

  // A click or a payment since the cart was loaded makes that choice stale, so start again.
  const unchanged = { _id: cart.id, clicks: cart.clicks ?? null, paidBy: null }
  const updated = await Cart.findOneAndUpdate(unchanged, { $set: { orderId } }, DURABLE)
  if (updated) return loadOrder(orderId).orFail()

  if (retries === 0) throw new Error('The cart keeps changing. Try again.')
  return checkout(cartId, terms, retries - 1)
}

/** Returns `wantedId`, unless another order of the cart is paid, or may be. */
async function chooseOrderId(cart: InstanceType<typeof Cart>, wantedId: string) {
  for (const triedId of cart.triedOrderIds ?? []) {
    if (triedId !== wantedId && !(await isUnpaid(triedId))) return triedId
  }
  return wantedId
}

/** The `order` callback. `req.user` comes from your sign-in middleware. */
export async function findOrder(id: string, request: Request, req: { user?: { id: string } }) {
  const order = await loadOrder(id)
  if (!req.user || !order || order.terms.cash) return undefined

  const ownCart = { _id: order.cartId, userId: String(req.user.id) }
  const recordClick = { $addToSet: { triedOrderIds: id }, $inc: { clicks: 1 } }
  const cart =
    request.method === 'POST'
      ? await Cart.findOneAndUpdate({ ...ownCart, orderId: id }, recordClick, DURABLE)
      : await Cart.findOne(ownCart).session(null)
  if (!cart?.orderId) return undefined

  // The customer may have paid an earlier order since this page opened.
  const currentId = cart.paidBy ? cart.orderId : await chooseOrderId(cart, cart.orderId)
  if (id !== currentId) return undefined

  const { amount, currency, free } = order.terms
  return { amount, currency, free, createdAt: order.createdAt, paid: Boolean(cart.paidBy) }
}

/** If the returned order lacks `terms.cash`, it is an earlier order that is paid or may be. */
export async function payInCash(cartId: string, terms: Terms) {
  const order = await checkout(cartId, { ...terms, cash: true })
  if (order.terms.cash) await settle(order.id, `cash:${order.id}`)
  return order
}
