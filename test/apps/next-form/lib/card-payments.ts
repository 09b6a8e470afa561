/** The test of examples/nextjs adds this folder to the example, to cover a shop's own payment form too. */
import { postgresJournal } from 'billonce/postgres'
import { stripePayments } from 'billonce/stripe'
import { pool } from './db'

export const payments = stripePayments({
  scope: 'cards/test',
  secretKey: process.env['STRIPE_SECRET_KEY'] ?? '',
  webhookSecret: process.env['STRIPE_WEBHOOK_SECRET'],
  baseUrl: process.env['STRIPE_URL'],
  returnUrl: 'https://shop.example',
  journal: postgresJournal({ pool, schema: 'billonce' }),
  order: () => ({ amount: 4800, currency: 'eur' }),
})
