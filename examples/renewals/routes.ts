/** The routes of the page on which a customer pays a renewal. */
import { postgresJournal } from 'billonce/postgres'
import { stripePayments } from 'billonce/stripe'
import { app, getStripeCustomer, pool } from './your-code.ts'

const renewalRoutes = stripePayments({
  scope: 'renewals/live', // the job's scope and journal
  secretKey: process.env['STRIPE_SECRET_KEY'] ?? '',
  returnUrl: 'https://shop.example/account',
  journal: postgresJournal({ pool }),
  async order(orderId, request) {
    const {
      rows: [renewal],
    } = await pool.query('SELECT * FROM renewals WHERE order_id = $1 AND customer = $2 AND NOT cancel_requested', [
      orderId,
      await getStripeCustomer(request),
    ])
    if (!renewal) return undefined

    const { amount, customer, created_at: createdAt } = renewal
    const returnUrl = `https://shop.example/pay/${encodeURIComponent(renewal.id)}` // the page with the form
    const paid = renewal.status === 'paid' && !renewal.paid_by // in another way
    return { amount, currency: 'eur', customer, createdAt, returnUrl, paid }
  },
})
app.all('/renewals/*', (c) => renewalRoutes.handle(c.req.raw))

app.get('/renewal-orders/:id', async (c) => {
  const {
    rows: [renewal],
  } = await pool.query('SELECT * FROM renewals WHERE id = $1 AND customer = $2 AND NOT cancel_requested', [
    c.req.param('id'),
    await getStripeCustomer(c.req.raw),
  ])
  return renewal ? c.json({ order: renewal.order_id, amount: renewal.amount }) : c.notFound()
})
