/** Kills worker.ts after a fake Stripe has refunded. Reruns it the next day, when Stripe has forgotten the key. */
import { startServer } from 'billonce/testing/server'
import { createStripe } from 'billonce/testing/stripe'
import Stripe from 'stripe'
import { startProgram } from '../start-program.ts'

const SECRET_KEY = 'sk_test_example'
const DAY_MS = 86_400_000

const fakeStripe = createStripe({
  onEvent({ type }) {
    if (type === 'refund.created') firstWorker.kill('SIGKILL')
  },
})
const server = await startServer(fakeStripe)

const shop = new Stripe(SECRET_KEY, { httpClient: Stripe.createFetchHttpClient(fakeStripe.fetch) })
const card = { payment_method: 'pm_card_visa', confirm: true, off_session: true }
const payment = await shop.paymentIntents.create({ amount: 4800, currency: 'eur', ...card })

const program = new URL('worker.ts', import.meta.url)
const env = { STRIPE_SECRET_KEY: SECRET_KEY, STRIPE_URL: server.url }
const args = [crypto.randomUUID(), payment.id]
const firstWorker = startProgram(program, env, args)
await firstWorker.exited
console.log('Stripe  has refunded, and the worker is killed; a day passes')

// The worker's clock has to advance with the server's.
fakeStripe.clock.advance(DAY_MS)
const advanceClock = `const { now } = Date; Date.now = () => now() + ${DAY_MS}`
const nextDay = { NODE_OPTIONS: `--import=data:text/javascript,${encodeURIComponent(advanceClock)}` }
const [exitCode] = await startProgram(program, { ...env, ...nextDay }, args).exited
await server.close()

const { refunds } = fakeStripe.ledger
console.log(`Stripe  refunds made: ${refunds.length}`)
if (exitCode !== 0 || refunds.length !== 1) process.exitCode = 1
