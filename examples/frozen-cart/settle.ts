/** Ships the first order of a cart that is paid. Any other payment goes to review. */
import { Cart, DURABLE, loadOrder } from './models.ts'
import { flagForReview, shipGoods } from './your-code.ts'

export async function settle(orderId: string, paymentId: string) {
  const order = await loadOrder(orderId)
  if (!order) return flagForReview(orderId, paymentId)

  const claimable = { _id: order.cartId, paidBy: { $in: [null, paymentId] } }
  const claimed = await Cart.findOneAndUpdate(claimable, { $set: { paidBy: paymentId, orderId } }, DURABLE)
  await (claimed ? shipGoods(orderId, order.terms) : flagForReview(orderId, paymentId))
}
