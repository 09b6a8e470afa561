/** Runs examples/nextjs with `next build`, `next start` and `next dev`, PostgreSQL and Chromium. */
// @module-tag long
import { execFile } from 'node:child_process'
import { appendFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { createCredits } from 'billonce/credits'
import type { Credits } from 'billonce/credits'
import { delay, loseResponse, status } from 'billonce/testing'
import type { Stripe, StripeEvent } from 'billonce/testing/stripe'
import pg from 'pg'
import { chromium } from 'playwright'
import type { Browser, Page } from 'playwright'
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'
import { chromiumArgs, findBrowser } from '../support/browsers.ts'
import { copyTree, removeTree } from '../support/files.ts'
import { findFreePort } from '../support/free-port.ts'
import { installApp } from '../support/install-app.ts'
import { BUILD_ENV, NEXT, startServices } from '../support/nextjs.ts'
import type { Services } from '../support/nextjs.ts'
import { findServer, isOurServer } from '../support/postgres.ts'
import { blocksOf, textOf } from './markdown.ts'
import { expectBillingRoutes, startApp } from './served-app.ts'

/** This route comes from the manual, because the example has no payment form of its own. */
const FORM_ROUTE = 'app/billing/[...path]/route.ts'
const executablePath = findBrowser('chromium')?.path ?? ''
const canRun = executablePath !== '' && (!isOurServer || findServer() !== undefined)
const WAIT = { timeout: 30_000 }
const PACK = 50_000
const PLAN = 200_000
const GIFT = 2000
const MONTHLY = 'Subscribe for €19 a month'
const YEARLY = 'Subscribe for €190 a year'

type Purchase = 'Buy a pack' | typeof MONTHLY | typeof YEARLY

describe.runIf(canRun)('examples/nextjs', { tags: 'long', timeout: 180_000 }, () => {
  let folder: string
  let url: string
  let services: Services
  let stripe: Stripe
  let app: AsyncDisposable | undefined
  let browser: Browser
  let pool: pg.Pool
  let credits: Credits
  let takenCount = 0

  /** Kills the running server, if there is one, and starts another. */
  async function restart(command: 'start' | 'dev' = 'start'): Promise<void> {
    await app?.[Symbol.asyncDispose]()
    const args = [NEXT, command, '-H', '127.0.0.1', '-p', new URL(url).port]
    const options = { url: `${url}/_next/static/none.js`, cwd: folder, env: services.env }
    app = await startApp(args, { ...options, signal: command === 'dev' ? 'SIGTERM' : 'SIGKILL' })
  }

  beforeAll(async () => {
    folder = installApp('nextjs', 'examples')
    copyTree(join(repositoryRoot, 'test/apps/next-form'), folder)
    mkdirSync(dirname(join(folder, FORM_ROUTE)), { recursive: true })
    const route = blocksOf(textOf('docs/addons/stripe/setup.md'), 'typescript').find(({ code }) =>
      code.includes(FORM_ROUTE),
    )
    writeFileSync(join(folder, FORM_ROUTE), route?.code.replace('lib/billing', 'lib/card-payments') ?? '')
    await promisify(execFile)(process.execPath, [NEXT, 'build'], { cwd: folder, env: BUILD_ENV }).catch(
      (error: unknown) => expect.fail(`${String(error)}\n${String(Object(error).stdout)}`),
    )
    url = `http://127.0.0.1:${await findFreePort()}`
    services = await startServices(url)
    stripe = services.stripe
    pool = new pg.Pool({ connectionString: services.env['DATABASE_URL'] })
    credits = createCredits({ pool, schema: 'billonce' })
    await restart()
    browser = await chromium.launch({ executablePath, args: [...chromiumArgs] })
  }, 1_200_000)

  afterEach(async () => {
    stripe.faults.clear()
    takeEvents()
    await Promise.all(browser.contexts().map((context) => context.close()))
  })

  afterAll(async () => {
    await browser?.close()
    await app?.[Symbol.asyncDispose]()
    await pool?.end()
    await services?.[Symbol.asyncDispose]()
    if (folder) removeTree(folder)
  }, 120_000)

  /** Opens the workspace on a new device. */
  async function signIn(name: string): Promise<Page> {
    const page = await browser.newPage()
    await page.goto(url)
    await page.getByLabel('Name').fill(name)
    await page.getByRole('button', { name: 'Sign in' }).click()
    await page.getByText(`Signed in as ${name}`).waitFor()
    await page.waitForLoadState('networkidle')
    return page
  }

  async function reload(page: Page): Promise<void> {
    await page.goto(url, { waitUntil: 'networkidle' })
  }

  /** Double-clicks a button that leads to Stripe's payment page, and returns that page's URL. */
  async function startCheckout(page: Page, name: Purchase): Promise<string> {
    await page.getByRole('button', { name }).dblclick()
    await page.waitForURL(/\/c\/pay\//)
    return page.url()
  }

  /** Pays on Stripe's page, and waits for the thanks. No webhook is sent. */
  async function buy(page: Page, name: Purchase): Promise<void> {
    await reload(page)
    await startCheckout(page, name)
    await page.getByRole('button').click()
    await page.getByText('Thank you!').waitFor()
  }

  /** Clicks a button that must not lead to Stripe, and waits for the sentence that says why. */
  async function expectRefusal(page: Page, name: Purchase, sentence: string): Promise<void> {
    await page.getByRole('button', { name }).click()
    await page.getByRole('alert').getByText(sentence).waitFor()
  }

  async function expectAccount(page: Page, expected: { bought: number; isPro: boolean }): Promise<void> {
    await reload(page)
    const shown = await page.getByLabel('Available credits').innerText()
    const isPro = await page.getByText('Your plan').isVisible()
    expect({ bought: Number(shown.replaceAll(',', '').replace('−', '-')) - GIFT, isPro }).toEqual(expected)
  }

  async function write(page: Page, prompt: string): Promise<void> {
    await page.getByLabel('What are you launching?').fill(prompt)
    await page.getByRole('button', { name: 'Write' }).dblclick()
  }

  async function findUser(name: string) {
    const { rows } = await services.database.query('SELECT customer FROM users WHERE name = $1', [name])
    const { customer } = rows[0] as { customer: string }
    const listCharges = () => stripe.ledger.charges.filter((charge) => charge.customer === customer)
    return {
      customer,
      listAmounts: () => listCharges().map(({ amount }) => amount),
      getLastPayment: () => listCharges().at(-1)?.intent ?? '',
      listSubscriptions: () => stripe.ledger.subscriptions.filter((one) => one.customer === customer),
      getBalance: () => credits.balance(customer),
    }
  }

  async function listCustomers(name: string): Promise<unknown[]> {
    const headers = { authorization: `Bearer ${services.env['STRIPE_SECRET_KEY']}` }
    const response = await fetch(`${services.env['STRIPE_URL']}/v1/customers?limit=100`, { headers })
    return ((await response.json()) as { data: { name: string }[] }).data.filter((one) => one.name === name)
  }

  /** Moves a time in the stored state of the hourly sweep into the past. */
  async function backdateSweep(field: 'nextAtMs' | 'untilMs', ms: number): Promise<void> {
    const sql = `UPDATE billonce.billonce_entries SET entry = regexp_replace(entry, $1, $2) WHERE entry LIKE '%"sweep":%'`
    const { rowCount } = await services.database.query(sql, [`"${field}":[0-9.]+`, `"${field}":${Date.now() - ms}`])
    expect(rowCount).toBe(1)
  }

  /** Takes the events since the last call. Their webhooks are lost unless the caller sends them. */
  function takeEvents(): StripeEvent[] {
    const events = stripe.events.slice(takenCount)
    takenCount += events.length
    return events
  }

  /** Sends each webhook twice. */
  async function sendWebhooks(events = takeEvents()): Promise<void> {
    for (const event of [...events, ...events])
      expect((await fetch(await stripe.webhook(event, { url: `${url}/webhook` }))).status, event.type).toBe(200)
  }

  async function runCronJob(alerts = 0): Promise<void> {
    await backdateSweep('nextAtMs', 1000)
    const headers = { authorization: `Bearer ${services.env['CRON_SECRET']}` }
    expect(await (await fetch(`${url}/cron`, { headers })).json()).toMatchObject({ alerts })
  }

  test('two devices that sign in at once get one Stripe customer and one gift', async () => {
    stripe.faults.add(delay(4000, { kind: 'create-customer' }))
    await Promise.all([signIn('abel'), signIn('abel')])
    expect(await listCustomers('abel')).toMatchObject([{ id: (await findUser('abel')).customer }])
    await expectAccount(await signIn('abel'), { bought: 0, isPro: false })
  })

  test('a plan grants credits once for each paid invoice, and outlives the late end of the previous one', async () => {
    const [page, other, old] = [await signIn('anna'), await signIn('anna'), await signIn('anna')]
    const anna = await findUser('anna')
    const [session, same] = await Promise.all([startCheckout(page, MONTHLY), startCheckout(other, MONTHLY)])
    expect(same).toBe(session)
    stripe.paySession(session)
    await sendWebhooks()
    await expectAccount(page, { bought: PLAN, isPro: true })
    const [first] = anna.listSubscriptions()
    const expiresAt = new Date((Number(first?.items.data[0]?.current_period_end) + 10 * 86_400) * 1000)
    expect((await anna.getBalance()).nextExpiry).toEqual({ amount: PLAN, at: expiresAt })
    await expectRefusal(old, MONTHLY, 'You already have a subscription')

    stripe.renew(first?.id ?? '')
    const renewal = takeEvents()
    await runCronJob()
    await expectAccount(page, { bought: 2 * PLAN, isPro: true })
    await runCronJob()
    await sendWebhooks(renewal)
    stripe.renew(first?.id ?? '', 'pm_card_chargeDeclined')
    await sendWebhooks()
    await expectAccount(page, { bought: 2 * PLAN, isPro: true })
    await page.getByText('Your last payment failed.').waitFor()

    await page.getByRole('button', { name: 'Manage billing' }).click()
    await page.getByRole('button', { name: 'Cancel plan' }).click()
    await page.getByText('You have no plan.').waitFor()
    const cancellation = takeEvents()
    await runCronJob()
    await page.getByRole('link', { name: 'Back to the shop' }).click()
    await page.getByRole('button', { name: MONTHLY }).waitFor()
    await expectAccount(page, { bought: 2 * PLAN, isPro: false })

    await buy(page, MONTHLY)
    await sendWebhooks()
    await sendWebhooks(cancellation)
    await expectAccount(page, { bought: 3 * PLAN, isPro: true })
    expect(anna.listSubscriptions()).toMatchObject([{ status: 'canceled' }, { status: 'active' }])
    expect(anna.listAmounts()).toEqual([1900, 1900, 1900])

    stripe.refund(anna.getLastPayment())
    await runCronJob()
    await expectAccount(page, { bought: 2 * PLAN, isPro: true })
  })

  test('the thanks for a yearly plan come with the plan and its credits, without a webhook', async () => {
    const [page, other] = [await signIn('yara'), await signIn('yara')]
    const monthly = await startCheckout(other, MONTHLY)
    await buy(page, YEARLY)
    const shown = await page.getByRole('main').innerText()
    for (const text of ['2,402,000', 'Your plan', '€190 a year', 'Renews on']) expect(shown).toContain(text)
    expect(stripe.paySession(monthly).status).toBe('closed')
    expect((await findUser('yara')).listAmounts()).toEqual([19_000])
  })

  test('the page follows a scheduled cancellation, its withdrawal and a change of plan', async () => {
    const page = await signIn('zoe')

    await buy(page, MONTHLY)
    const [plan] = (await findUser('zoe')).listSubscriptions()
    const headers = { authorization: `Bearer ${services.env['STRIPE_SECRET_KEY']}` }
    for (const [change, text] of [
      ['cancel_at_period_end=true', 'Ends on'],
      ['cancel_at_period_end=false', 'Renews on'],
      [`items[0][id]=${plan?.items.data[0]?.id}&items[0][price]=price_yearly`, 'for each paid year'],
    ]) {
      const body = new URLSearchParams(change)
      await fetch(`${services.env['STRIPE_URL']}/v1/subscriptions/${plan?.id}`, { method: 'POST', headers, body })
      await sendWebhooks()
      await reload(page)
      expect(await page.getByRole('main').innerText()).toContain(text)
    }
  })

  test('a first debit that fails grants nothing, and ends its subscription', async () => {
    const page = await signIn('ben')

    const ben = await findUser('ben')
    const session = await startCheckout(page, MONTHLY)
    await page.getByLabel('Payment method').selectOption('pm_sepaDebit_successDelayed_de')
    await page.getByRole('button').click()
    await page.getByText('Your payment is pending').waitFor()
    // The page also refreshes in its first ten seconds. After those, only `pollAfterMs` can update it.
    const backAtMs = Date.now()
    const other = await signIn('ben')
    await sendWebhooks()
    await expectAccount(other, { bought: 0, isPro: false })
    await expectRefusal(other, MONTHLY, 'An earlier payment is still pending')

    await page.waitForTimeout(Math.max(0, backAtMs + 15_000 - Date.now()))
    stripe.settle(stripe.sessionIntent(session)?.id ?? '', 'failed')
    await sendWebhooks()
    expect(ben.listSubscriptions()).toMatchObject([{ status: 'canceled' }])

    await page.getByText('This order has not been paid.').waitFor({ timeout: 45_000 })
    await buy(page, MONTHLY)
    await sendWebhooks()
    await expectAccount(page, { bought: PLAN, isPro: true })
    expect(ben.listAmounts()).toEqual([1900])
  })

  test('a double click, a second device and an old tab buy one pack, without a webhook', async () => {
    const [page, other, old] = [await signIn('carl'), await signIn('carl'), await signIn('carl')]
    const carl = await findUser('carl')
    const session = await startCheckout(other, 'Buy a pack')
    await buy(page, 'Buy a pack')
    expect(stripe.paySession(session).status).toBe('closed')
    await expectRefusal(old, 'Buy a pack', 'nothing new was bought')
    expect(carl.listAmounts()).toEqual([900])
    expect(await carl.getBalance()).toEqual({ available: GIFT + PACK, held: 0, nextExpiry: undefined })

    await old.getByLabel('Available credits').getByText('52,000').waitFor()
    stripe.paySession(await startCheckout(old, 'Buy a pack'))
    await sendWebhooks()
    await expectAccount(page, { bought: 2 * PACK, isPro: false })
    expect(carl.listAmounts()).toEqual([900, 900])
  })

  test('an answer costs its reported usage, or an estimate if it is stopped', async () => {
    const page = await signIn('dora')
    const dora = await findUser('dora')
    await write(page, '<b>a kite</b>')
    await page.getByRole('cell', { name: 'Answer <b>a kite</b>', exact: true }).waitFor()
    const answer = await page.getByRole('log').innerText()
    expect(answer).toContain('<b>a kite</b>')
    // The fake model counts three characters as a token. The instructions and the prompt have 87.
    const cost = 87 / 3 + 4 * Math.ceil(answer.length / 3)
    const left = GIFT - cost
    expect(await page.locator('td:last-child').allInnerTexts()).toEqual([`−${cost}`, '+2,000'])
    expect(await dora.getBalance()).toMatchObject({ available: left, held: 0 })

    await write(page, 'a long kite '.repeat(16))
    await page.getByRole('log').getByText('a long kite').waitFor()
    await page.getByRole('button', { name: 'Stop' }).click()
    await page.getByRole('cell', { name: /^Answer a long kite/ }).waitFor()
    const { available, held } = await dora.getBalance()
    expect(held).toBe(0)
    // The input is estimated at 66.5 tokens, and each character of output at one credit.
    expect(left - available - 67).toBeGreaterThanOrEqual((await page.getByRole('log').innerText()).length)
    expect(left - available - 67).toBeLessThan(answer.length + 160)

    await credits.consume(dora.customer, available, { operationId: 'rest' })
    await write(page, 'a kite')
    await page.getByText('You need 1,044 credits').waitFor()
  })

  test("refunds and disputes take a pack's credits back, and a won dispute returns them", async () => {
    const page = await signIn('emil')
    const emil = await findUser('emil')
    const expectCredits = async (expected: number): Promise<void> => {
      await sendWebhooks()
      await expectAccount(page, { bought: expected, isPro: false })
    }
    await buy(page, 'Buy a pack')
    stripe.refund(emil.getLastPayment(), 450)
    await expectCredits(PACK / 2)
    const rest = stripe.refund(emil.getLastPayment())
    await expectCredits(0)
    stripe.settleRefund(rest.id, 'failed')
    await expectCredits(PACK / 2)

    for (const result of ['lost', 'won'] as const) {
      await buy(page, 'Buy a pack')
      const dispute = stripe.dispute(emil.getLastPayment())
      await expectCredits(PACK / 2)
      stripe.closeDispute(dispute.id, result)
      await expectCredits(PACK / 2 + (result === 'won' ? PACK : 0))
    }
    await page.getByRole('link', { name: 'Older' }).click()
    await page.getByRole('link', { name: 'Newest' }).waitFor()
    expect(await page.getByRole('row').last().innerText()).toContain('+2,000')
  })

  test('while Stripe is down, the page says so, and never says "not paid"', async () => {
    const page = await signIn('finn')
    stripe.faults.add(status(503))

    await expectRefusal(page, MONTHLY, "We can't take payments just now.")

    stripe.faults.clear()
    await startCheckout(page, 'Buy a pack')
    stripe.faults.add(status(503))
    await page.getByRole('button').click()
    await page.getByText("We're checking your payment.").waitFor()
    stripe.faults.clear()
    await page.getByText('Thank you!').waitFor()
  })

  test("a user can neither see nor buy another user's order", async () => {
    const [owner, other] = [await signIn('gita'), await signIn('hugo')]

    const [gita, hugo] = [await findUser('gita'), await findUser('hugo')]
    await buy(owner, 'Buy a pack')
    for (const path of [owner.url(), `${url}/?order=`, `${url}/?order=a&order=b`, `${url}/?before=-1.5`]) {
      expect((await other.goto(path))?.status(), path).toBe(200)
      expect(await other.locator('.notice').count()).toBe(0)
    }

    await reload(other)
    await other.route(url, (route) => {
      const postData = route.request().postData()?.replace(`${hugo.customer}:1`, `${gita.customer}:2`)
      return route.continue(postData === undefined ? {} : { postData })
    })
    const before = stripe.ledger.sessions.length
    const responded = other.waitForResponse((response) => response.request().method() === 'POST')
    await other.getByRole('button', { name: 'Buy a pack' }).click()
    await responded
    expect(stripe.ledger.sessions).toHaveLength(before)
  })

  test('the webhook and the cron job need their secrets', async () => {
    const event = stripe.events.at(-1) ?? expect.fail('There is no event.')
    const forged = await stripe.webhook(event, { url: `${url}/webhook`, secret: 'whsec_forged' })
    expect((await fetch(forged)).status).toBe(400)
    expect((await fetch(`${url}/cron`, { headers: { authorization: 'Bearer undefined' } })).status).toBe(401)
  })

  test('the cron job finds a pack that was paid while the server was down', async () => {
    const session = await startCheckout(await signIn('ida'), 'Buy a pack')
    await app?.[Symbol.asyncDispose]()
    stripe.paySession(session)
    takeEvents()
    await restart()
    await runCronJob()
    await expect.poll((await findUser('ida')).getBalance, WAIT).toMatchObject({ available: GIFT + PACK })
  })

  test('the cron job reports an alert until it has caught up', async () => {
    await backdateSweep('untilMs', 4 * 86_400_000)
    stripe.faults.add(status(503, { kind: 'events' }))
    await runCronJob(1)
    stripe.faults.clear()
    await runCronJob(0)
  })

  test('a database that has lost a pack and a plan gets them back without a second payment', async () => {
    const page = await signIn('jon')

    await buy(page, 'Buy a pack')
    await buy(page, MONTHLY)
    await sendWebhooks()
    await page.goto('about:blank')
    await app?.[Symbol.asyncDispose]()
    await services.database.query('DROP SCHEMA billonce CASCADE; TRUNCATE subscriptions')
    await createCredits({ pool, schema: 'billonce' }).grant((await findUser('jon')).customer, GIFT, {
      operationId: 'welcome',
    })
    stripe.forgetKeys()
    await restart()
    await reload(page)
    await expectRefusal(page, 'Buy a pack', 'nothing new was bought')
    await expectRefusal(page, MONTHLY, 'You already have a subscription')

    await runCronJob()
    await expectAccount(page, { bought: PACK + PLAN, isPro: true })
    expect((await findUser('jon')).listAmounts()).toEqual([900, 1900])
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

  test('with start(), `next dev` uses the latest grants after three edits', { timeout: 400_000 }, async () => {
    appendFileSync(join(folder, 'lib/billing.ts'), 'payments.start({ replace: true })\n')
    const file = join(folder, 'lib/products.ts')
    const source = readFileSync(file, 'utf8')

    await restart('dev')
    await fetch(url) // compiles both pages, which can take longer than the browser waits
    const page = await signIn('kim')
    const session = await startCheckout(page, 'Buy a pack')
    for (const size of ['71_000', '72_000', '73_000']) {
      writeFileSync(file, source.replace('50_000', size))
      const load = async () => await (await page.request.get(url)).text()
      await expect.poll(load, WAIT).toContain(size.replace('_', ','))
    }
    stripe.paySession(session)
    await expect
      .poll((await findUser('kim')).getBalance, { timeout: 240_000 })
      .toMatchObject({ available: GIFT + 73_000 })
  })
})
