/**
 * A fake card provider with idempotency keys, and the bank's 3-D Secure page. The token `tok_ok` is charged, `tok_3ds` needs
 * the bank, and any other is declined. Like a real provider, it charges an order again if it gets a new key.
 */
import express from 'express'
import { renderBank } from './views.ts'

export interface Payment {
  readonly id: string
  readonly order: string
  readonly amount: number
  readonly currency: string
  readonly bankUrl: string
  status: 'paid' | 'pending' | 'failed'
  code?: string
}

/** @param shopUrl where webhooks go, and where the shopper returns. Without it, no webhook is sent */
export function createFakeProvider(shopUrl = '') {
  const payments: Payment[] = []
  const firstResponses = new Map<string, { readonly body: string; readonly payment: Payment }>()
  const router = express.Router().use(express.json(), express.urlencoded())

  router.post('/payments', (req, res) => {
    const [key, body] = [req.get('Idempotency-Key'), JSON.stringify(req.body)]
    if (!key) return res.status(400).json({ code: 'idempotency_key_missing' })
    const first = firstResponses.get(key)
    if (first)
      return first.body === body ? res.json(first.payment) : res.status(422).json({ code: 'idempotency_key_reused' })

    const { order, amount, currency, token } = req.body
    const id = `pay_${payments.length + 1}`
    const payment: Payment = {
      id,
      order,
      amount,
      currency,
      bankUrl: `http://${req.host}/bank/${id}`,
      status: 'pending',
    }
    if (token !== 'tok_3ds') endPayment(payment, token === 'tok_ok' ? undefined : 'insufficient-funds')
    payments.push(payment)
    firstResponses.set(key, { body, payment: { ...payment } })
    return res.json(payment)
  })

  const withPayment =
    (handle: (payment: Payment, res: express.Response, req: express.Request) => unknown): express.RequestHandler =>
    (req, res) => {
      const payment = payments.find(({ id }) => id === req.params['id'])
      return payment ? handle(payment, res, req) : res.sendStatus(404)
    }
  router.get(
    '/payments/:id',
    withPayment((payment, res) => res.json(payment)),
  )
  router.post(
    '/payments/:id/cancel',
    withPayment((payment, res) => {
      endPayment(payment, 'canceled')
      res.sendStatus(204)
    }),
  )
  router.get(
    '/bank/:id',
    withPayment((payment, res) => res.send(renderBank(payment, shopUrl))),
  )
  router.post(
    '/bank/:id',
    withPayment((payment, res, { body }) => {
      endPayment(payment, body.choice === 'confirm' ? undefined : 'authentication-failed')
      if (shopUrl && !body.loseWebhook)
        fetch(`${shopUrl}/webhook/${encodeURIComponent(payment.order)}`, { method: 'POST' }).catch(console.error)
      res.redirect(303, payment.bankUrl)
    }),
  )
  return { router, payments }
}

/** Charges a pending payment, or fails it with this code. One that has already ended stays as it is. */
export function endPayment(payment: Payment, failureCode?: string): void {
  if (payment.status !== 'pending') return
  payment.status = failureCode ? 'failed' : 'paid'
  if (failureCode) payment.code = failureCode
}
