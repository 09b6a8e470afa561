/** The backend of a shop: says what an order costs, and hears when it is paid. A route hands it each request under /billing. */
import { DatabaseSync } from 'node:sqlite'
import { stripePayments } from 'billonce/stripe'

const { SHOP_URL = 'https://shop.example', STRIPE_URL, STRIPE_SECRET_KEY = '', STRIPE_WEBHOOK_SECRET } = process.env
export const database = new DatabaseSync('orders.sqlite')
database.exec('CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY, total INTEGER, paid INTEGER DEFAULT 0)')

export const payments = stripePayments({
  scope: 'paper-and-ink/test',
  secretKey: STRIPE_SECRET_KEY,
  webhookSecret: STRIPE_WEBHOOK_SECRET,
  baseUrl: STRIPE_URL, // without it, Stripe itself
  returnUrl: SHOP_URL,
  order(id) {
    // Nobody can guess the number of an order, so whoever has it may pay.
    const order = database.prepare('SELECT total FROM orders WHERE id = ?').get(id)
    const returnUrl = `${SHOP_URL}/?order=${id}`
    return order && { amount: Number(order['total']), currency: 'usd', returnUrl, stripe: { metadata: { order: id } } }
  },
  onPaid: (id, { amount }) => database.prepare('UPDATE orders SET paid = ? WHERE id = ?').run(amount, id),
})
payments.start()
