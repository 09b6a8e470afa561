/** Runs examples/nextjs with `next build`, `next start` and `next dev`, PostgreSQL and Chromium. */
import { execFile } from 'node:child_process'
import { cpSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { loseResponse, status } from 'billonce/testing'
import type { Stripe } from 'billonce/testing/stripe'
import { chromium } from 'playwright'
import type { Browser, Page } from 'playwright'
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'
import { chromiumArgs, findBrowser } from '../support/browsers.ts'
import { installApp } from '../support/install-app.ts'
import { BUILD_ENV, NEXT, startServices } from '../support/nextjs.ts'
import type { Services } from '../support/nextjs.ts'
import { findServer, isOurServer } from '../support/postgres.ts'
import { blocksOf, textOf } from './markdown.ts'
import { expectBillingRoutes, findFreePort, startApp } from './served-app.ts'

/** The one block of the manual that is not from the example, which has no payment form of its own. */
const FORM_ROUTE = 'app/billing/[...path]/route.ts'
const executablePath = findBrowser('chromium')?.path ?? ''
const canRun = executablePath !== '' && (!isOurServer || findServer() !== undefined)
const WAIT = { timeout: 30_000 }

/** The code blocks of the manual that start with a file name in a comment, by that name. */
const blocks = new Map(
  blocksOf(textOf('docs/nextjs.md'), 'typescript').flatMap(({ code }) => {
    const [, path, rest] = /^\/\/ (\S+\.tsx?)\n(.*)/s.exec(code) ?? []
    return path === undefined ? [] : [[path, `${rest}\n`] as const]
  }),
)

test("the manual's Next.js files are those of the example", () => {
  const paths = [...blocks.keys()].filter((path) => path !== FORM_ROUTE)
  expect(paths).toContain('lib/payments.ts')
  for (const path of paths) expect(blocks.get(path), path).toBe(textOf(`examples/nextjs/${path}`))
})

describe.runIf(canRun)('examples/nextjs', { tags: 'long', timeout: 180_000 }, () => {
  let folder: string
  let url: string
  let services: Services
  let stripe: Stripe
  let app: AsyncDisposable | undefined
  let browser: Browser

  /** Kills the running server, if there is one, and starts another. */
  async function restart(command: 'start' | 'dev' = 'start'): Promise<void> {
    await app?.[Symbol.asyncDispose]()
    const args = [NEXT, command, '-H', '127.0.0.1', '-p', new URL(url).port]
    // Wait for a static file, so that no route has loaded lib/payments.ts.
    const options = { url: `${url}/_next/static/none.js`, cwd: folder, env: services.env }
    app = await startApp(args, { ...options, signal: command === 'dev' ? 'SIGTERM' : 'SIGKILL' })
  }

  beforeAll(async () => {
    folder = installApp('nextjs', 'examples')
    cpSync(join(repositoryRoot, 'test/apps/next-form'), folder, { recursive: true })
    mkdirSync(dirname(join(folder, FORM_ROUTE)), { recursive: true })
    writeFileSync(join(folder, FORM_ROUTE), blocks.get(FORM_ROUTE)?.replace('lib/payments', 'lib/card-payments') ?? '')
    await promisify(execFile)(process.execPath, [NEXT, 'build'], { cwd: folder, env: BUILD_ENV }).catch(
      (error: unknown) => expect.fail(`${String(error)}\n${String(Object(error).stdout)}`),
    )
    url = `http://127.0.0.1:${await findFreePort()}`
    services = await startServices(url)
    stripe = services.stripe
    await restart()
    browser = await chromium.launch({ executablePath, args: [...chromiumArgs] })
  }, 1_200_000)

  afterEach(async () => {
    stripe.faults.clear()
    await Promise.all(browser.contexts().map((context) => context.close()))
  })

  afterAll(async () => {
    await browser?.close()
    await app?.[Symbol.asyncDispose]()
    await services?.[Symbol.asyncDispose]()
    if (folder) rmSync(folder, { recursive: true, force: true, maxRetries: 5 })
  }, 120_000)

  /** Opens the account page on a new device. */
  async function signIn(name: string): Promise<Page> {
    const page = await browser.newPage()
    await page.goto(url)
    await page.getByLabel('Name').fill(name)
    await page.getByRole('button', { name: 'Sign in' }).click()
    await page.getByText(`Hello, ${name}`).waitFor()
    return page
  }

  /** Clicks a button of the account page, and returns the URL that it leads to. */
  async function click(page: Page, name: 'Buy a pack' | 'Subscribe'): Promise<string> {
    await page.getByRole('button', { name }).click()
    await page.waitForURL(/\/c\/pay\/|\/thanks/)
    return page.url()
  }

  /** Pays on Stripe's page, and waits for the return page's thanks. */
  async function pay(page: Page): Promise<void> {
    await page.getByRole('button').click()
    await page.getByText('Thank you!').waitFor()
  }

  async function expectAccount(page: Page, text: string): Promise<void> {
    await page.goto(url)
    expect(await page.getByRole('main').innerText()).toContain(text)
  }

  async function findUser(name: string) {
    const { rows } = await services.database.query('SELECT id, customer FROM users WHERE name = $1', [name])
    const { id, customer } = rows[0] as { id: string; customer: string }
    return {
      id,
      countCharges: () => stripe.ledger.charges.filter((charge) => charge.customer === customer).length,
      listSubscriptions: () => stripe.ledger.subscriptions.filter((one) => one.customer === customer),
      listPurchases: async () =>
        (await services.database.query('SELECT id FROM purchases WHERE user_id = $1', [id])).rows as { id: string }[],
    }
  }

  async function deliverLast(type: string, secret?: string): Promise<number> {
    const event = stripe.events.findLast((one) => one.type === type) ?? expect.fail(`There is no ${type}.`)
    return (await fetch(await stripe.webhook(event, { url: `${url}/webhook`, ...(secret && { secret }) }))).status
  }

  test('three devices buy one pack without a webhook, and then a second pack', async () => {
    const [first, second, old] = [await signIn('anna'), await signIn('anna'), await signIn('anna')]
    const urls = await Promise.all([click(first, 'Buy a pack'), click(second, 'Buy a pack')])
    expect(urls[1]).toBe(urls[0])
    await pay(first)
    await second.getByRole('button').click()
    await second.getByText('This checkout is complete').waitFor()
    await click(old, 'Buy a pack')
    await old.getByText('Thank you!').waitFor()
    const { countCharges } = await findUser('anna')
    expect(countCharges()).toBe(1)
    await expectAccount(first, 'Credits: 100')
    await click(first, 'Buy a pack')
    await pay(first)
    await expectAccount(first, 'Credits: 200')
    expect(countCharges()).toBe(2)
  })

  test('two devices start one subscription, and another only after it has ended', async () => {
    const [first, second] = [await signIn('ben'), await signIn('ben')]
    for (const session of await Promise.all([click(first, 'Subscribe'), click(second, 'Subscribe')]))
      stripe.paySession(session)
    const { listSubscriptions } = await findUser('ben')
    expect([await deliverLast('checkout.session.completed'), await deliverLast('checkout.session.completed')]).toEqual([
      200, 200,
    ])
    await expectAccount(first, 'Plan: Pro')

    stripe.cancelSubscription(listSubscriptions()[0]?.id ?? '')
    expect(await deliverLast('customer.subscription.deleted', 'whsec_forged')).toBe(400)
    await expectAccount(first, 'Plan: Pro')
    expect(await deliverLast('customer.subscription.deleted')).toBe(200)
    await expectAccount(first, 'Plan: Free')
    await click(first, 'Subscribe')
    await pay(first)
    expect(listSubscriptions()).toMatchObject([{ status: 'canceled' }, { status: 'active' }])

    await first.goto(url)
    await first.getByRole('button', { name: 'Cancel the plan' }).click()
    await first.getByText('Plan: Free').waitFor()
    expect(listSubscriptions()).toMatchObject([{ status: 'canceled' }, { status: 'canceled' }])
  })

  test('the return page polls while Stripe is down, and never says "not paid"', async () => {
    const page = await signIn('carl')
    await click(page, 'Buy a pack')
    stripe.faults.add(status(503))
    await page.getByRole('button').click()
    await page.getByText("We're checking your payment.").waitFor()
    stripe.faults.clear()
    await page.getByText('Thank you!').waitFor()
  })

  test("the return page works without an order, and does not show another user's", async () => {
    const [owner, other] = [await signIn('dora'), await signIn('emil')]
    await click(owner, 'Buy a pack')
    await pay(owner)
    for (const path of [owner.url(), `${url}/thanks`, `${url}/thanks?order=`, `${url}/thanks?order=a&order=b`]) {
      expect((await other.goto(path))?.status()).toBe(200)
      expect(await other.getByRole('status').innerText()).toBe('Your account shows what you have bought.')
    }
  })

  test('a server that was killed finds the payment at boot, without a request', async () => {
    const session = await click(await signIn('finn'), 'Buy a pack')
    await app?.[Symbol.asyncDispose]()
    stripe.paySession(session)
    await restart()
    const { id, listPurchases } = await findUser('finn')
    await expect.poll(listPurchases, WAIT).toEqual([{ id: `pack:${id}:1` }])
  })

  test('a database that has lost a pack and a plan gets them back without a second payment', async () => {
    const page = await signIn('gita')
    for (const name of ['Buy a pack', 'Subscribe'] as const) {
      await page.goto(url)
      await click(page, name)
      await pay(page)
    }
    await app?.[Symbol.asyncDispose]()
    await services.database.query('DROP SCHEMA billonce CASCADE; TRUNCATE purchases')
    stripe.forgetKeys()
    await restart()
    for (const name of ['Buy a pack', 'Subscribe'] as const) {
      await page.goto(url)
      expect(await click(page, name)).toContain('/thanks')
    }
    await expectAccount(page, 'Credits: 100')
    await expectAccount(page, 'Plan: Pro')
    const { countCharges, listSubscriptions } = await findUser('gita')
    expect([countCharges(), listSubscriptions().length]).toEqual([2, 1])
  })

  test('the route for your own form serves a charge, its state and a webhook', async () => {
    await expectBillingRoutes(url, stripe)
  })

  test('usePayment renders on the server, and pays once despite a lost response', async () => {
    expect(await (await fetch(`${url}/pay`)).text()).toContain('Checking the payment status')
    const before = stripe.ledger.charges.length
    stripe.faults.add(loseResponse({ kind: 'confirm', times: 1 }))
    const page = await browser.newPage()
    const errors: Error[] = []
    page.on('pageerror', (error) => errors.push(error))
    await page.goto(`${url}/pay`)
    await page.getByRole('button', { name: 'Pay' }).dblclick()
    await page.getByText('has been paid').waitFor()
    await page.reload()
    await page.getByText('has been paid').waitFor()
    expect(stripe.ledger.charges).toHaveLength(before + 1)
    expect(errors).toEqual([])
  })

  test('`next dev` runs the latest onPaid in the background after three edits', { timeout: 400_000 }, async () => {
    await restart('dev')
    const page = await signIn('hugo')
    const session = await click(page, 'Buy a pack')
    const file = join(folder, 'lib/payments.ts')
    const source = readFileSync(file, 'utf8')
    for (const version of ['v1', 'v2', 'v3']) {
      const edited = source.replace('values({ id,', `values({ id: '${version}',`)
      // Put the version into the page too, to see when Next.js has loaded it.
      writeFileSync(file, edited.replace('`${product}:', `\`${version}-\${product}:`))
      const load = async () => await (await page.request.get(url)).text()
      await expect.poll(load, WAIT).toContain(`${version}-pack:`)
    }
    stripe.paySession(session)
    await expect.poll((await findUser('hugo')).listPurchases, { timeout: 240_000 }).toEqual([{ id: 'v3' }])
  })
})
