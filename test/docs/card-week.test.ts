/** Takes the backend and the page of docs/addons/stripe/card-payments.md through an ordinary week. */
// React DOM remembers the document that it finds when it loads, so this file must not share a process.
// @vitest-environment-options { "process": "card-week" }
// @module-tag full
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import * as billonceReact from 'billonce/react'
import { status } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import { createElement } from 'react'
import type { FunctionComponent } from 'react'
import * as jsxRuntime from 'react/jsx-runtime'
import { expect, onTestFinished, test, vi } from 'vitest'
import { builtinEnvironments } from 'vitest/runtime'
import { DAY_MS, HOUR_MS } from '../../src/core/util/time.ts'
import { removeTree } from '../support/files.ts'
import { newDatabase } from '../support/postgres.ts'
import { virtualTime } from '../support/world.ts'
import { blocksOf, textOf } from './markdown.ts'
import { Guide, runModule } from './stripe-guide.ts'

await builtinEnvironments.jsdom.setup(globalThis, {})
const { createRoot } = await import('react-dom/client')
const reactStripe = await import('@stripe/react-stripe-js')

type Props = { order: string; amount: number }

const PAGE = 'docs/addons/stripe/card-payments.md'

virtualTime()

test('each order is charged once, and the page says what is true', async () => {
  const fake = createStripe()
  const code = blocksOf(textOf(PAGE), 'ts')[0]?.code ?? ''
  const shop = await Guide.start({ database: await newDatabase(), fake, page: PAGE, code })
  const folder = mkdtempSync(join(tmpdir(), 'billonce-card-week-'))
  vi.stubEnv('BILLONCE_JOURNAL', join(folder, 'page.sqlite'))
  vi.stubGlobal('fetch', (url: string, init: RequestInit) => {
    const request = new Request(url, init)
    request.headers.set('cookie', 'anna')
    return shop.fetch(request)
  })

  let card = ''
  const noop = (): void => {}
  const element = { mount: noop, destroy: noop, on: noop, off: noop }
  const stripeJs = {
    elements: vi.fn(() => ({ create: () => element, update: noop, submit: () => (card ? {} : { error: {} }) })),
    createConfirmationToken: () => ({ confirmationToken: { id: fake.token(card) } }),
    // React Stripe.js recognizes Stripe.js by these.
    createToken: noop,
    createPaymentMethod: noop,
    confirmCardPayment: noop,
  }
  const { OrderPage } = runModule<{ OrderPage: FunctionComponent<Props> }>(blocksOf(textOf(PAGE), 'tsx')[0]!.code, {
    '@stripe/react-stripe-js': reactStripe,
    '@stripe/stripe-js': { loadStripe: () => Promise.resolve(stripeJs) },
    'billonce/react': billonceReact,
    'react/jsx-runtime': jsxRuntime,
  })
  const root = createRoot(document.body.appendChild(document.createElement('main')))
  onTestFinished(() => {
    root.unmount()
    removeTree(folder)
  })
  const read = (): string => document.querySelector('[role=status]')?.textContent ?? ''
  const expectText = async (text: string): Promise<void> => {
    await Promise.allSettled([shop.runUntil(() => read().includes(text))])
    expect(read()).toContain(text)
  }
  const show = (order: string, amount: number): void =>
    root.render(createElement(OrderPage, { key: order, order, amount }))
  const open = async (order: string, total: number, shown = total): Promise<void> => {
    await shop.advanceTime(DAY_MS)
    await shop.query("INSERT INTO orders VALUES ($1, 'anna', $2)", [order, total])
    show(order, shown)
    await expectText("hasn't been paid yet")
  }
  const pay = (next = 'pm_card_visa'): void => {
    card = next
    document.querySelector('button')?.click()
  }

  await open('double-click', 1000)
  expect(stripeJs.elements).toHaveBeenCalledWith({ mode: 'payment', amount: 1000, currency: 'eur' })
  pay('')
  await expectText("couldn't read your payment details")
  pay('pm_card_chargeDeclined')
  await expectText("didn't go through")
  pay()
  pay()
  await expectText('€10.00 has been paid')
  await shop.deliverWebhooks()

  await open('old-tab', 2000)
  const onPhone = { operationId: 'old-tab', amount: 2000, currency: 'eur', paymentMethod: 'pm_card_visa' }
  const headers = { 'content-type': 'application/json', 'idempotency-key': 'phone' }
  await shop.run(
    fetch('https://shop.example/billing/charges', { method: 'POST', headers, body: JSON.stringify(onPhone) }),
  )
  pay()
  await expectText('€20.00 has been paid')

  await open('kill', 3000)
  shop.killAfter(/confirm$/)
  pay()
  await expectText("We're checking your payment")
  await shop.restart()
  await expectText('€30.00 has been paid')

  await open('outage', 4000)
  fake.faults.add(status(503))
  pay()
  await expectText("We're checking your payment")
  await shop.advanceTime(HOUR_MS)
  fake.faults.clear()
  await shop.advanceTime(HOUR_MS)
  await expectText("hasn't been paid yet")
  expect(fake.ledger.charges).toHaveLength(3)
  pay()
  await expectText('€40.00 has been paid')

  await open('wrong-price', 5000, 4900)
  pay()
  await expectText('The price has changed')

  // The customer passes 3-D Secure but never returns, and the webhook is lost.
  await open('lost-webhook', 6000)
  pay('pm_card_threeDSecure2Required')
  await expectText('One more step')
  const link = document.querySelector('a')?.href ?? ''
  await shop.query("INSERT INTO orders VALUES ('of-another-user', 'ben', 7000)")
  show('of-another-user', 7000)
  await expectText("can't find this order")
  expect(fake.answerCheck(link, 'yes').status).toBe('succeeded')
  await shop.advanceTime(HOUR_MS)

  const paid = [1000, 2000, 3000, 4000, 6000]
  expect(fake.ledger.charges.map(({ amount }) => amount)).toEqual(paid)
  expect(await shop.query('SELECT paid FROM orders WHERE paid > 0 ORDER BY paid')).toEqual(
    paid.map((one) => ({ paid: one })),
  )

  // The journal is lost, and Stripe has forgotten the idempotency keys.
  await shop.query('DROP SCHEMA billonce CASCADE')
  await shop.restart()
  await shop.advanceTime(40 * DAY_MS)
  const again = { method: 'POST', headers, body: JSON.stringify(onPhone) }
  expect(await (await shop.run(fetch('https://shop.example/billing/charges', again))).json()).toMatchObject({
    status: 'succeeded',
  })
  expect(fake.ledger.charges).toHaveLength(paid.length)
})
