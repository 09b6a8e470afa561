/** Runs docs/recipes/payment-link.md below the worker's client, with the dialect of the recipe for a provider. */
import { apiDialect, memoryJournal, RevisionRefusedError } from 'billonce'
import type { BillingClient } from 'billonce'
import { findAlerts } from 'billonce/admin'
import { checkoutRoutes } from 'billonce/checkout'
import { defineInvoices } from 'billonce/invoices'
import { Hono } from 'hono'
import { expect, test, vi } from 'vitest'
import { HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { casesOfRun } from '../support/length.ts'
import { advanceTime, settled, virtualTime } from '../support/world.ts'
import { FakeCardProvider } from './fake-card-provider.ts'
import type { Card } from './fake-card-provider.ts'
import { useInvoices } from './invoices.ts'
import { createKillable } from './killable.ts'
import { runBlock } from './run-block.ts'

const { pool, readInvoice, updateInvoice } = useInvoices()
virtualTime()

const PAGES = ['docs/recipes/payment-link.md', 'docs/recipes/checkout-provider.md', 'docs/guides/worker/invoices.md']
const BLOCKS = ["name: 'cards'", 'postgresJournal(', 'chargeInvoice', 'checkoutRoutes(']
const ID = 'order-991'
const LINK = `https://shop.example/invoices/${ID}`

interface Worker {
  readonly billing: BillingClient
  chargeInvoice(id: string): Promise<unknown>
}

async function setUp(savedCard: Card | null) {
  await pool.query('UPDATE invoices SET payment_method = $1', [savedCard && `${savedCard}_saved`])
  const cards = new FakeCardProvider()
  const app = new Hono()
  const [shipOrder, emailCustomer] = [vi.fn(), vi.fn()]
  const scope = {
    apiDialect,
    app,
    askToConfirm() {},
    checkoutRoutes,
    createBillingClient: createKillable(memoryJournal(), cards.fetch).createBillingClient,
    defineInvoices,
    emailCustomer,
    findOwnInvoice: readInvoice,
    getOrderUrl: (id: string) => `https://shop.example/invoices/${id}`,
    Pool: class {
      query = pool.query
    },
    postgresJournal() {},
    process: { env: { BILLING_TOKEN: 'secret' } },
    shipOrder,
  }
  const worker = await runBlock<Worker>(PAGES, BLOCKS, scope, '{ billing, chargeInvoice }')

  async function runJob(): Promise<void> {
    await settled(worker.chargeInvoice(ID))
    await advanceTime(MINUTE_MS)
  }

  async function payInPage(card: Card): Promise<void> {
    const headers = { 'content-type': 'application/json', 'idempotency-key': crypto.randomUUID() }
    const paymentMethod = `${card}_${crypto.randomUUID()}`
    const body = JSON.stringify({ operationId: ID, amount: 5000, currency: 'usd', paymentMethod })
    await settled(Promise.resolve(app.request('/billing/charges', { method: 'POST', headers, body })))
  }

  async function expectPaidOnce(): Promise<void> {
    await advanceTime(HOUR_MS)
    const paymentId = cards.payments.find(({ status }) => status === 'captured')?.id

    expect(cards.charges).toEqual([5000])
    expect(shipOrder).toHaveBeenCalledExactlyOnceWith(ID)
    expect(await readInvoice()).toMatchObject({ status: 'paid', payment_id: paymentId })
    expect(await settled(findAlerts(worker.billing))).toEqual([])
  }
  return { cards, emailCustomer, runJob, payInPage, expectPaidOnce }
}

test.for(
  casesOfRun([
    ['a declined card', 'declined', 'declined'],
    ['no card', null, 'no-card'],
  ] as const),
)('sends the link for an invoice with %s, which is then paid once', async ([, savedCard, code]) => {
  const { emailCustomer, runJob, payInPage, expectPaidOnce } = await setUp(savedCard)

  await runJob()
  for (const card of ['declined', 'good', 'good'] as const) await payInPage(card)
  await runJob()

  expect(emailCustomer).toHaveBeenCalledExactlyOnceWith(ID, { code, link: LINK, noticeId: expect.any(String) })
  await expectPaidOnce()
})

test('does not charge the saved card after the link was paid', async () => {
  const { runJob, payInPage, expectPaidOnce } = await setUp('good')

  await payInPage('good')
  await runJob()

  await expectPaidOnce()
})

test(
  'takes no card in the page after the saved one has paid, although that response was lost',
  { tags: 'full' },
  async () => {
    const { cards, runJob, payInPage, expectPaidOnce } = await setUp('good')
    cards.losses = Infinity

    await runJob()
    await payInPage('good')
    cards.losses = 0

    await expectPaidOnce()
  },
)

test.for(['captured', 'declined'] as const)('fails the job until 3-D Secure in the page is %s', async (result) => {
  const { cards, runJob, payInPage, expectPaidOnce } = await setUp('good')
  await payInPage('challenge')

  await expect(runJob()).rejects.toThrow(RevisionRefusedError)
  expect(cards.charges).toEqual([])

  cards.finish(result)
  await advanceTime(10 * MINUTE_MS)
  await runJob()

  await expectPaidOnce()
})

test.for(['void', 'paid', 'refunded'])('takes no card in the page for an invoice that is %s', async (status) => {
  const { cards, payInPage } = await setUp(null)
  await updateInvoice(`status = '${status}'`)

  await payInPage('good')

  expect(cards.payments).toEqual([])
})
