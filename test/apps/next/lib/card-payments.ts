import { postgresJournal } from 'billonce/postgres'
import { stripePayments } from 'billonce/stripe'
import { Pool } from 'pg'

export const payments = stripePayments({
  scope: 'cards/test',
  secretKey: process.env['STRIPE_SECRET_KEY'] ?? '',
  webhookSecret: process.env['STRIPE_WEBHOOK_SECRET'],
  baseUrl: process.env['STRIPE_URL'],
  returnUrl: 'https://shop.example',
  journal: postgresJournal({ pool: new Pool() }),
  order: () => ({ amount: 4800, currency: 'eur' }),
})
