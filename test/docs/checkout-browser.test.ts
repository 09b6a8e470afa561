/** Runs the pages of the checkout's manual in Chromium, against their servers. */
import { build } from 'esbuild'
import express from 'express'
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { chromium, type Browser, type BrowserContext, type Page } from 'playwright'
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { chromiumArgs, findBrowser } from '../support/browsers.ts'
import { repositoryRoot } from '../support/bundle.ts'
import { FakeMollie, FakeRazorpay } from '../support/providers/index.ts'
import { advanceTime } from '../support/world.ts'
import { GUIDE, OLD_COPY, ORDER, PRICE, SHOPS, startShop } from './card-shop.ts'
import { CHALLENGE_MS, FakeCardProvider, type Card } from './fake-card-provider.ts'
import { blocksOf, textOf } from './markdown.ts'

const TOKENS = 'docs/guides/checkout/card-tokens.md'

const MINUTE_MS = 60_000
const HOUR_MS = 60 * MINUTE_MS
const FULL = { tags: 'full' }

const PAID = '$19.99 has been paid'
const UNPAID = "hasn't been paid yet"
const DECLINED = "didn't go through"
const WAIT = 'To use another card or a new price, wait 15 to 30 minutes'
const CONFIRMING = "We're checking your payment"

/** Shows its options, and calls `handler` on a click. */
const FAKE_RAZORPAY_SCRIPT = `window.Razorpay = function (options) {
  const popUp = { open: true, textContent: JSON.stringify(options), onclick: () => options.handler({}) }
  this.open = () => document.body.append(Object.assign(document.createElement('dialog'), popUp))
}`

const found = findBrowser('chromium')
const scripts = new Map<string, string>()
let browser: Browser

beforeAll(async () => {
  if (!found) return
  scripts.set('hosted.js', await bundle(findBlock(GUIDE, 'ts', 'location.assign(')))
  scripts.set('pop-up.js', await bundle(findBlock('docs/guides/checkout/providers.md', 'ts', 'new Razorpay(')))
  scripts.set('card.js', await bundle(findBlock(TOKENS, 'ts', 'createToken')))
  scripts.set('payment.ts', await bundle(findBlock(OLD_COPY, 'ts', 'backend()')))
  scripts.set('client.js', findBlock(OLD_COPY, 'js', 'import('))
  browser = await chromium.launch({ executablePath: found.path, args: [...chromiumArgs] })
})
afterAll(() => browser?.close())
beforeEach(() => {
  // The server's time runs by itself for the browser's sake, and a test can skip ahead.
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'Date', 'performance'], shouldAdvanceTime: true })
  return () => void vi.useRealTimers()
})

describe.skipIf(!found)('the hosted page', () => {
  test(
    'gives a changed cart a new payment session, and shows "paid" when the customer returns',
    { tags: 'full' },
    async () => {
      const mollie = new FakeMollie()
      const { app, url, shop, page, expectShippedOnce } = await openShop('hosted.js', mollie, SHOPS.mollie)
      mollie.onCreate = (payment) => Object.assign(payment, { url: `${url}/provider/${payment.id}` })
      app.get('/provider/:id', (_request, response) => void response.send('<form method="post"><input type="submit">'))
      app.post('/provider/:id', ({ params }, response) => {
        mollie.pay(mollie.find(params.id))
        response.redirect(303, mollie.latest.body.redirectUrl)
      })
      const openSession = async (id: string): Promise<void> => {
        await page.locator('button').click()
        await page.waitForURL(`${url}/provider/${id}`)
      }

      await openSession('tr_1')
      await page.goBack()
      await expectMessage(page, 'One more step')
      await openSession('tr_1')
      shop.updateOrder('amount = 2500')
      await page.goto(url)
      await openSession('tr_2')
      await page.locator('input').click()
      await page.waitForURL(url)
      await expectMessage(page, '$25.00 has been paid')
      expect(mollie.charges).toMatchObject([{ amount: 2500 }])
      expectShippedOnce()
    },
  )
})

test.skipIf(!found)('the pop-up reopens with the same session, and shows "paid" after its handler', FULL, async () => {
  const razorpay = new FakeRazorpay()
  const { page, expectShippedOnce } = await openShop('pop-up.js', razorpay, SHOPS.razorpay)
  const options = { key: razorpay.keyId, name: 'My shop', order_id: 'order_1', amount: PRICE, currency: 'USD' }
  const popUp = page.locator('dialog')

  await page.locator('button').click()
  expect(JSON.parse((await popUp.textContent()) ?? '')).toEqual(options)

  razorpay.failAttempt()
  await page.reload()
  await page.locator('button').click()
  expect(JSON.parse((await popUp.textContent()) ?? '')).toEqual(options)

  razorpay.pay()
  await popUp.click()
  await expectMessage(page, PAID)
  expect(razorpay.payments).toHaveLength(1)
  expectShippedOnce()
})

describe.skipIf(!found)('the page for a card token', () => {
  test('charges once through a double click and a reload before the response', async () => {
    const { cards, network, page, expectPaidOnce } = await openCheckout('card.js')
    network.dropsResponses = true

    await page.locator('button').dblclick()
    await expect.poll(() => cards.charges, { timeout: 30_000 }).toHaveLength(1)

    network.dropsResponses = false
    await page.reload()
    await expectMessage(page, PAID)
    expect(await page.locator('button').isDisabled()).toBe(true)
    expectPaidOnce()
  })

  test('takes another card after a decline whose response was lost', FULL, async () => {
    const { cards, page, expectPaidOnce } = await openCheckout('card.js')
    cards.losses = 1
    await pay(page, 'declined', DECLINED)
    await pay(page, 'good', PAID)
    expectPaidOnce()
  })

  test('ships if the customer confirms 3-D Secure and never returns', FULL, async () => {
    const { page, expectPaidOnce } = await openCheckout('card.js')
    await pay(page, 'challenge', 'One more step')
    await confirmAtBank(page)
    await advanceTime(2 * MINUTE_MS)
    expectPaidOnce()
  })

  test('shows a decline that the page missed, after a reload', FULL, async () => {
    const { cards, network, page, expectPaidOnce } = await openCheckout('card.js')
    network.dropsResponses = true

    await pay(page, 'declined', 'Sending')
    await expect.poll(() => cards.payments, { timeout: 30_000 }).toHaveLength(1)

    network.dropsResponses = false
    await page.reload()
    await expectMessage(page, DECLINED)

    await pay(page, 'good', PAID)
    expect(cards.payments).toHaveLength(2)
    expectPaidOnce()
  })

  test('charges the new price of a changed cart', FULL, async () => {
    const { shop, page, expectPaidOnce } = await openCheckout('card.js')
    await pay(page, 'declined', DECLINED)
    shop.updateOrder('amount = 2500')
    await pay(page, 'good', 'The price has changed')
    await page.reload()
    await pay(page, 'good', '$25.00 has been paid')
    expectPaidOnce()
  })

  test('does not ship a cart that changed during 3-D Secure', FULL, async () => {
    const { shop, page, visit } = await openCheckout('card.js')
    await pay(page, 'challenge', 'One more step')
    shop.updateOrder('amount = 2500')
    await confirmAtBank(page)
    await expectMessage(await visit(page.context()), 'Please contact us')
    expect(shop.parcels).toEqual([])
    await expect.poll(shop.findHeldPayments).toEqual(['pay_1'])
  })

  test('names the wait for an abandoned challenge, and then takes another card', FULL, async () => {
    const { shop, page, returnAfter, expectPaidOnce } = await openCheckout('card.js')

    await pay(page, 'challenge', WAIT)
    shop.updateOrder('amount = 2500')
    await page.reload()
    await expectMessage(page, `isn't complete yet. ${WAIT}`)
    expect(await page.locator('a').isHidden()).toBe(true)

    const later = await returnAfter(CHALLENGE_MS)
    await expectMessage(later, DECLINED)
    expect(await later.locator('a').isHidden()).toBe(true)

    await pay(later, 'good', '$25.00 has been paid')
    expectPaidOnce()
  })

  test('pays on a second device after a decline', FULL, async () => {
    const { page, visit, expectPaidOnce } = await openCheckout('card.js')
    await pay(page, 'declined', DECLINED)
    await pay(await visit(), 'good', PAID)
    await page.reload()
    await expectMessage(page, PAID)
    expectPaidOnce()
  })

  test("shows a guest's payment after she signs in, and not to a stranger", FULL, async () => {
    const { page, expectPaidOnce } = await openCheckout('card.js')

    await pay(page, 'good', PAID)
    for (const [value, message] of Object.entries({ ada: PAID, stranger: "can't find this order" })) {
      await page.context().addCookies([{ name: 'user', value, url: page.url() }])
      await page.reload()
      await expectMessage(page, message)
    }
    expectPaidOnce()
  })

  test.for([20, 25])('charges only on a new click, %i hours after an outage', FULL, async (hours) => {
    const { cards, network, page, returnAfter, expectPaidOnce } = await openCheckout('card.js')
    network.isDown = true

    await pay(page, 'good', CONFIRMING)
    const later = await returnAfter(hours * HOUR_MS)
    await expectMessage(later, UNPAID)
    expect(cards.payments).toEqual([])

    await pay(later, 'good', PAID)
    expectPaidOnce()
  })
})

describe.skipIf(!found)('the page with billing.charge', () => {
  test('the client takes another card after a decline', { tags: 'full' }, async () => {
    const { page, expectPaidOnce } = await openCheckout('client.js')
    await pay(page, 'declined', 'failed')
    await pay(page, 'good', 'Paid')
    expectPaidOnce()
  })

  test('the client takes the new price of a changed cart', FULL, async () => {
    const { shop, page, expectPaidOnce } = await openCheckout('client.js')
    shop.updateOrder('amount = 2500')
    await pay(page, 'good', 'failed')
    await page.reload()
    await pay(page, 'good', 'Paid')
    expectPaidOnce()
  })

  test('the client shows the result of 3-D Secure', FULL, async () => {
    const { page, visit, expectPaidOnce } = await openCheckout('client.js')
    await pay(page, 'challenge', 'Checking')
    await confirmAtBank(page)
    await expectMessage(await visit(page.context()), 'Paid')
    expectPaidOnce()
  })

  test('the client shows a link that arrives after a reload', FULL, async () => {
    const { cards, network, page } = await openCheckout('client.js')
    network.dropsResponses = true

    await page.locator('input').fill('challenge')
    await page.locator('button').click()
    await expect.poll(() => cards.payments, { timeout: 30_000 }).toHaveLength(1)

    network.dropsResponses = false
    await page.reload()
    await confirmAtBank(page)
    expect(cards.charges).toHaveLength(1)
  })

  test('the client takes another card after a failed challenge', FULL, async () => {
    const { cards, page, returnAfter, expectPaidOnce } = await openCheckout('client.js')

    await pay(page, 'challenge', 'Checking')
    await expect.poll(() => cards.payments, { timeout: 30_000 }).toHaveLength(1)

    cards.finish('declined')
    const later = await returnAfter(20_000)
    await expectMessage(later, 'failed')

    await pay(later, 'good', 'Paid')
    expectPaidOnce()
  })

  test('the client charges once from two devices', FULL, async () => {
    const { page, visit, expectPaidOnce } = await openCheckout('client.js')
    await pay(page, 'declined', 'failed')
    await pay(await visit(), 'good', 'Paid')
    await pay(page, 'good', 'Paid')
    expectPaidOnce()
  })

  test('the client shows "paid" on the day after it was closed in flight', FULL, async () => {
    const { cards, network, page, returnAfter, expectPaidOnce } = await openCheckout('client.js')
    network.dropsResponses = true
    await page.locator('button').click()
    await expect.poll(() => cards.charges, { timeout: 30_000 }).toHaveLength(1)
    await expectMessage(await returnAfter(25 * HOUR_MS), 'Paid')
    expectPaidOnce()
  })
})

/** Opens a shop that takes card tokens, with a bank on its origin. */
async function openCheckout(script: string) {
  const cards = new FakeCardProvider()
  const opened = await openShop(script, cards, SHOPS.otherProvider)
  opened.app.get('/bank/:id', (_request, response) => void response.send(`Confirmed ${cards.finish('captured').id}`))
  cards.bankUrl = `${opened.url}/bank`
  const expectPaidOnce = (): void => {
    expect(cards.charges).toEqual([opened.shop.getPrice()])
    opened.expectShippedOnce()
  }
  return { ...opened, cards, expectPaidOnce }
}

/** Serves the page and the routes, and opens the page on a new device. */
async function openShop(script: string, ...[provider, blocks]: Parameters<typeof startShop>) {
  const app = express()
  const server = app.listen(0, '127.0.0.1')
  await once(server, 'listening')
  onTestFinished(() => server.close().closeAllConnections())
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const shop = await startShop(provider, blocks, { url })
  const network = { isDown: false, dropsResponses: false }

  // Node's `Date` header ignores the fake clock.
  app.use((_request, response, next) => response.set('date', new Date().toUTCString()) && next())
  if (script === 'hosted.js') app.use(express.json()).use('/billing', shop.routes.handleNode)
  app.use('/billing', express.text({ type: '*/*' }), async ({ originalUrl, method, headers, body }, response) => {
    const { isDown, dropsResponses } = network
    if (isDown) return void response.sendStatus(502)
    const answer = await shop.app.request(originalUrl, { method, headers: headers as Record<string, string>, body })
    if (!dropsResponses) response.writeHead(answer.status, Object.fromEntries(answer.headers)).end(await answer.text())
  })
  app.get('/:name', ({ params }, response) => void response.type('js').send(scripts.get(params.name)))
  app.get('/', (_request, response) => {
    const markup = [
      findBlock(GUIDE, 'html', '<button'),
      findBlock(TOKENS, 'html', '<a '),
      findBlock('docs/guides/checkout/providers.md', 'html', '<script'),
    ].join('')
    response.send(`<input id="card" value="good"> ${markup}
      <script>
        const order = ${JSON.stringify({ id: ORDER, amount: shop.getPrice(), currency: 'usd' })}
        const createToken = async () => card.value + '_' + crypto.randomUUID()
        const razorpayKeyId = 'rzp_test_fake'
      </script>
      <script type="module" src="/${script}"></script>`)
  })

  const errors: Error[] = []
  const visit = async (device?: BrowserContext): Promise<Page> => {
    const context = device ?? (await browser.newContext())
    onTestFinished(() => context.close())
    const tab = await context.newPage()
    tab.on('pageerror', (error) => errors.push(error))
    await tab.route('https://checkout.razorpay.com/v1/checkout.js', (route) =>
      route.fulfill({ contentType: 'text/javascript', body: FAKE_RAZORPAY_SCRIPT }),
    )
    await tab.goto(url)
    return tab
  }
  const page = await visit()
  /** Closes the first page, and opens it again later, on a working network. */
  const returnAfter = async (ms: number): Promise<Page> => {
    await page.close()
    await advanceTime(ms)
    await page.context().clock.setSystemTime(Date.now())
    Object.assign(network, { isDown: false, dropsResponses: false })
    return await visit(page.context())
  }
  const expectShippedOnce = (): void => {
    expect(shop.parcels).toEqual([ORDER])
    expect(errors).toEqual([])
  }
  return { app, url, shop, network, page, visit, returnAfter, expectShippedOnce }
}

async function pay(page: Page, card: Card, message: string): Promise<void> {
  await page.locator('input').fill(card)
  await page.locator('button').click()
  await expectMessage(page, message)
}

async function confirmAtBank(page: Page): Promise<void> {
  await page.locator('a').click()
  await page.getByText('Confirmed').waitFor()
}

async function expectMessage(page: Page, message: string): Promise<void> {
  await expect.poll(() => page.locator('output').textContent(), { timeout: 30_000 }).toContain(message)
}

function findBlock(path: string, language: string, marker: string): string {
  const block = blocksOf(textOf(path), language).find(({ code }) => code.includes(marker))
  if (!block) throw new Error(`${path} has no block with ${marker}.`)
  return block.code
}

async function bundle(contents: string): Promise<string> {
  const { outputFiles } = await build({
    stdin: { contents, loader: 'ts', resolveDir: repositoryRoot },
    conditions: ['billonce-source'],
    bundle: true,
    format: 'esm',
    write: false,
  })
  return outputFiles[0]?.text ?? ''
}
