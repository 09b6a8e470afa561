/** Runs the manual's payment pages against `stripePayments` and the fake Stripe. */
// React DOM and Vue remember the document that they find when they load, so this file must not share a process.
// @vitest-environment-options { "process": "checkout-pages" }
import { execFileSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { memoryJournal } from 'billonce'
import { createPaymentStore, paymentMessages } from 'billonce/browser'
import type { PaymentCode, PaymentState, PayParams } from 'billonce/browser'
import { createElement, StrictMode } from 'react'
import type { FunctionComponent, PropsWithChildren } from 'react'
import { afterEach, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { builtinEnvironments } from 'vitest/runtime'
import type { Ref } from 'vue'
import { openShop } from '../addons/stripe/shop.ts'
import type { Shop } from '../addons/stripe/shop.ts'
import { removeTree } from '../support/files.ts'
import { installApp } from '../support/install-app.ts'
import { blocksOf, textOf } from './markdown.ts'

// Not the file's environment, in which `import.meta.url` would not be a file. React DOM and Vue need it when they load.
await builtinEnvironments.jsdom.setup(globalThis, {})
const { createRoot } = await import('react-dom/client')
const { createApp, h, ref } = await import('vue')

let folder: string
let shop: Shop
let card: string

beforeEach(() => {
  // Inside the repository, so that `billonce` resolves by name.
  mkdirSync('.cache', { recursive: true })
  folder = mkdtempSync(join(process.cwd(), '.cache/pages-'))
  shop = openShop()
  vi.stubEnv('BILLONCE_JOURNAL', join(folder, 'page.sqlite'))
  vi.stubGlobal('fetch', (url: string, init: RequestInit) => shop.payments.handle(new Request(url, init)))
  vi.stubGlobal('PaymentElement', () => null)
  vi.stubGlobal('elements', { submit: () => Promise.resolve(card ? {} : { error: {} }) })
  vi.stubGlobal('stripe', {
    createConfirmationToken: () => Promise.resolve({ confirmationToken: { id: shop.stripe.token(card) } }),
  })
  document.body.innerHTML = '<main></main>'
})

afterEach(() => {
  vi.unstubAllGlobals()
  vi.unstubAllEnvs()
  removeTree(folder)
})

/** Imports the page's first code block that has `marker`, by default one that defines or calls the function `name`. */
async function load<Exports>(page: string, language: string, name: string, marker = `${name}(`): Promise<Exports> {
  const block = blocksOf(textOf(page), language).find(({ code }) => code.includes(marker))
  const path = join(folder, `${name}.${language}`)
  // Stripe.js would load a script from Stripe, so the tests provide `loadStripe`.
  writeFileSync(path, block?.code.replace(/^import .*'@stripe\/.*$/gm, '') ?? expect.fail(`${page} has no ${name}.`))
  return (await import(/* @vite-ignore */ path)) as Exports
}

const createToken = () => Promise.resolve(card ? shop.stripe.token(card) : undefined)
const find = <Name extends 'main' | 'button' | 'a' | 'output'>(name: Name) => document.querySelector(name)!
const expectMessage = (code: PaymentCode): Promise<void> =>
  expect
    .poll(() => document.body.textContent, { timeout: 10_000 })
    .toMatch(code === 'paid' ? /Thank you! [$€](48|50)\.00 has been paid/ : paymentMessages[code])

/** Pays after an empty form and a decline, with 3-D Secure. */
async function runCheckout(afterClick?: (code: PaymentCode) => Promise<void>): Promise<void> {
  await expectMessage('unpaid')
  for (const [next, code] of [
    ['', 'no-payment-method'],
    ['pm_card_chargeDeclined', 'declined'],
    ['pm_card_threeDSecure2Required', 'action-required'],
  ] as const) {
    card = next
    find('button').click()
    await expectMessage(code)
    await afterClick?.(code)
  }
  shop.stripe.answerCheck(find('a').href, 'yes')
  document.dispatchEvent(new Event('visibilitychange'))
  await expectMessage('paid')
  expect(shop.stripe.ledger.charges).toMatchObject([{ amount: 4800 }])
}

test('the React page charges once', { tags: 'full' }, async () => {
  shop.orders.set('order-990', { amount: 4800, currency: 'eur' })
  vi.stubGlobal('loadStripe', () => undefined)
  vi.stubGlobal('Elements', ({ children }: PropsWithChildren) => children)
  vi.stubGlobal('useStripe', () => Reflect.get(globalThis, 'stripe'))
  vi.stubGlobal('useElements', () => Reflect.get(globalThis, 'elements'))
  type Page = { OrderPage: FunctionComponent<{ order: string; amount: number }> }

  const { OrderPage } = await load<Page>('docs/addons/stripe/card-payments.md', 'tsx', 'OrderPage')
  const root = createRoot(find('main'))
  onTestFinished(() => root.unmount())
  root.render(createElement(StrictMode, null, createElement(OrderPage, { order: 'order-990', amount: 4800 })))
  await runCheckout()
})

test('the React page with card fields shows their error, and charges once', { tags: 'full' }, async () => {
  shop.orders.set('order-988', { amount: 4800, currency: 'eur' })
  const numberField = {}
  for (const name of ['CardNumberElement', 'CardExpiryElement', 'CardCvcElement']) vi.stubGlobal(name, () => null)
  vi.stubGlobal('loadStripe', () => undefined)
  vi.stubGlobal('Elements', ({ children }: PropsWithChildren) => children)
  vi.stubGlobal('useElements', () => ({
    getElement: (type: unknown) => (type === Reflect.get(globalThis, 'CardNumberElement') ? numberField : null),
  }))
  vi.stubGlobal('useStripe', () => ({
    createPaymentMethod: (params: { card: unknown }) =>
      Promise.resolve(
        card && params.card === numberField
          ? { paymentMethod: { id: card } }
          : { error: { message: 'Incomplete CVC.' } },
      ),
  }))

  type Page = { CardPage: FunctionComponent<{ order: string; amount: number }> }
  const { CardPage } = await load<Page>('docs/addons/stripe/card-payments.md', 'tsx', 'CardPage')
  const root = createRoot(find('main'))
  onTestFinished(() => root.unmount())
  root.render(createElement(StrictMode, null, createElement(CardPage, { order: 'order-988', amount: 4800 })))
  await runCheckout(async (code) => {
    const expected = code === 'no-payment-method' ? 'Incomplete CVC.' : ''
    await expect.poll(() => document.querySelector('[role=alert]')?.textContent).toBe(expected)
  })
})

test('the React component for any provider charges once', { tags: 'full' }, async () => {
  shop.orders.set('order-989', { amount: 4800, currency: 'eur' })
  const props = { order: 'order-989', amount: 4800, createToken }
  const { Pay } = await load<{ Pay: FunctionComponent<typeof props> }>(
    'docs/guides/checkout/payment-page.md',
    'tsx',
    'Pay',
  )
  const root = createRoot(find('main'))
  onTestFinished(() => root.unmount())
  root.render(createElement(Pay, props))
  await runCheckout()
})

test('the page without a framework charges once', { tags: 'full' }, async () => {
  shop.orders.set('order-991', { amount: 4800, currency: 'eur' })
  find('main').innerHTML = '<button></button><a></a><output></output>'
  vi.stubGlobal('button', find('button'))
  vi.stubGlobal('link', find('a'))
  vi.stubGlobal('output', find('output'))
  vi.stubGlobal('createToken', createToken)
  vi.stubGlobal('order', { id: 'order-991', amount: 4800, currency: 'eur' })

  await load('docs/guides/checkout/card-tokens.md', 'ts', 'createPaymentStore', 'createToken')
  await runCheckout()
  expect(find('button').disabled).toBe(true)
  expect(find('a').hidden).toBe(true)
})

test('the Vue composable pays, and follows a change of the order', { tags: 'full' }, async () => {
  type Page = { usePayment: (order: () => string) => { state: Ref<PaymentState>; pay: (params: PayParams) => unknown } }

  const { usePayment } = await load<Page>('docs/guides/checkout/payment-page.md', 'ts', 'usePayment')
  // The page without a framework never unsubscribes from order-991, and stores of one order share their state.
  shop.orders.set('order-993', { amount: 5000, currency: 'eur' })
  const order = ref('order-993')
  const app = createApp({
    setup() {
      const { state, pay } = usePayment(() => order.value)
      const onClick = () => pay({ amount: 5000, currency: 'eur', paymentMethod: 'pm_card_visa' })
      return () => h('button', { onClick }, state.value.message)
    },
  })
  app.mount(find('main'))
  onTestFinished(() => app.unmount())
  find('button').click()
  await expectMessage('paid')

  shop.orders.set('order-992', { amount: 5000, currency: 'eur' })
  order.value = 'order-992'
  await expectMessage('unpaid')
})

test('the Svelte page pays after a decline', { tags: ['long'], timeout: 300_000 }, async () => {
  const app = installApp('svelte')
  onTestFinished(() => removeTree(app))
  type Compiler = { compile: (source: string, options: object) => { js: { code: string } } }
  const { compile } = createRequire(join(app, 'package.json'))('svelte/compiler') as Compiler
  writeFileSync(
    join(app, 'Pay.js'),
    compile(blocksOf(textOf('docs/guides/checkout/payment-page.md'), 'svelte')[0]?.code ?? '', {}).js.code,
  )
  const outfile = join(folder, 'svelte.js')
  const contents = "export { mount, unmount } from 'svelte'; export { default as Pay } from './Pay.js'"
  // Run the binary, because esbuild's JavaScript API writes no file under jsdom's globals.
  const flags = ['--bundle', '--format=esm', '--log-level=error', `--outfile=${outfile}`]
  execFileSync(join(process.cwd(), 'node_modules/.bin/esbuild'), flags, { cwd: app, input: contents })
  type Page = { Pay: object; mount: (page: object, options: object) => object; unmount: (page: object) => void }
  const { Pay, mount, unmount } = (await import(/* @vite-ignore */ outfile)) as Page

  shop.orders.set('order-994', { amount: 4800, currency: 'eur' })
  const page = mount(Pay, {
    target: find('main'),
    props: { order: 'order-994', amount: 4800, createToken: () => card },
  })
  onTestFinished(() => unmount(page))
  await expectMessage('unpaid')
  card = 'pm_card_chargeDeclined'
  find('button').click()
  await expectMessage('declined')
  card = 'pm_card_visa'
  find('button').click()
  await expectMessage('paid')
  expect(find('button').disabled).toBe(true)
  expect(shop.stripe.ledger.charges).toMatchObject([{ amount: 4800 }])
})

describe("a guest's token", () => {
  type Server = { getOrderUrl: (id: string) => string; canReadOrder: (id: string, request: Request) => boolean }
  const price = { amount: 4800, currency: 'eur' }
  const loadServer = () => load<Server>('docs/guides/checkout/payment-page.md', 'ts', 'canReadOrder')
  let pageLoads = 0

  async function openGuestShop(): Promise<Server> {
    vi.stubEnv('ORDER_TOKEN_SECRET', 's'.repeat(32))
    const server = await loadServer()
    shop.payments = shop.newBackend({
      order(id, request) {
        const isAllowed = request.headers.has('cookie') || server.canReadOrder(id, request)
        return isAllowed ? { ...price, returnUrl: server.getOrderUrl(id) } : undefined
      },
    })
    return server
  }

  const postCard = (operationId: string, paymentMethod: string, headers: Record<string, string>) =>
    shop.ask('charges', {
      method: 'POST',
      headers: { 'content-type': 'application/json', 'idempotency-key': 'try-1', ...headers },
      body: JSON.stringify({ ...price, operationId, paymentMethod }),
    })

  /** Loads the order's page in a browser that has no cookie. */
  async function expectPage(url: string, code: PaymentCode): Promise<void> {
    const { pathname, search } = new URL(url)
    history.replaceState(null, '', pathname + search)
    pageLoads += 1
    type Page = { fetchWithToken: typeof fetch }
    const { fetchWithToken } = await load<Page>(
      'docs/guides/checkout/payment-page.md',
      'ts',
      `page${pageLoads}`,
      'fetchWithToken',
    )

    // Stores with the same URL and order share their state, which a page load must not inherit.
    const options = { url: `/billing${pageLoads}`, order: pathname.replace('/orders/', ''), journal: memoryJournal() }
    const store = createPaymentStore({ ...options, fetch: fetchWithToken })
    onTestFinished(store.subscribe(() => {}))
    await expect.poll(() => store.getState().code, { timeout: 10_000 }).toBe(code)
  }

  test('shows the payment in another browser, leaves the URL, and survives a reload', { tags: 'full' }, async () => {
    await openGuestShop()
    const started = await postCard('guest-1', 'pm_card_threeDSecure2Required', { cookie: 'guest' })
    const [bankUrl] = /https:[^"]+/.exec(await started.text())!
    const redirect = await shop.stripe.fetch(`${bankUrl}?says=yes`, { redirect: 'manual' })

    await expectPage('https://shop.example/orders/guest-1', 'unknown-order')
    await expectPage(redirect.headers.get('location')!, 'paid')
    expect(location.search).not.toContain('token')
    await expectPage(location.href, 'paid')
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('survives a reload if storage is blocked', { tags: 'full' }, async () => {
    const { getOrderUrl } = await openGuestShop()
    vi.stubGlobal('sessionStorage', null)
    await expectPage(getOrderUrl('guest-2'), 'unpaid')
    await expectPage(location.href, 'unpaid')
  })

  test('starts no payment, and reads no other order', async () => {
    const { getOrderUrl } = await openGuestShop()
    const token = new URL(getOrderUrl('guest-3')).searchParams.get('token')!

    const responses = await Promise.all([
      postCard('guest-3', 'pm_card_visa', { 'x-order-token': token }),
      shop.ask('charges/guest-4', { headers: { 'x-order-token': token } }),
      shop.ask('charges/guest-3', { headers: { 'x-order-token': token.slice(1) } }),
    ])
    expect(responses.map(({ status }) => status)).toEqual([404, 404, 404])
    expect(shop.stripe.ledger.requests).toEqual([])
  })

  test('needs a secret', async () => {
    await expect(loadServer()).rejects.toThrow('Set ORDER_TOKEN_SECRET')
  })
})
