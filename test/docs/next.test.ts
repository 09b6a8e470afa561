/**
 * Copies the Next.js code of docs/stripe-checkout.md and docs/frameworks.md into test/apps/next, and runs it with
 * `next build` and `next start`, PostgreSQL and Chromium.
 */
import { execFile } from 'node:child_process'
import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { loseReply } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { createStripe } from 'billonce/testing/stripe'
import { Client } from 'pg'
import { chromium } from 'playwright'
import type { Browser, Page } from 'playwright'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { chromiumArgs, findBrowser } from '../support/browsers.ts'
import { installApp } from '../support/install-app.ts'
import { newDatabase } from '../support/postgres.ts'
import { blocksOf, textOf } from './markdown.ts'
import { expectBillingRoutes, findFreePort, startApp } from './served-app.ts'

const NEXT = 'node_modules/next/dist/bin/next'
const executablePath = findBrowser('chromium')?.path ?? ''

/** Writes each code block that starts with a file name in a comment. */
function copyFiles(document: string, folder: string, adapt: (code: string) => string): void {
  for (const { code } of ['ts', 'typescript'].flatMap((language) => blocksOf(textOf(document), language))) {
    const path = /^\/\/ (\S+\.ts)\n/.exec(code)?.[1]
    if (path === undefined) continue
    mkdirSync(dirname(join(folder, path)), { recursive: true })
    writeFileSync(join(folder, path), adapt(code))
  }
}

describe.runIf(executablePath)('Next.js', { tags: 'long', timeout: 180_000 }, () => {
  const stripe = createStripe({ prices: { price_pack: { amount: 900, currency: 'eur' } } })
  const cleanups: (() => unknown)[] = []
  let url: string
  let database: Client
  let browser: Browser

  beforeAll(async () => {
    const folder = installApp('next')
    cleanups.push(() => rmSync(folder, { recursive: true, force: true }))
    const port = await findFreePort()
    url = `http://127.0.0.1:${port}`
    copyFiles('docs/frameworks.md', folder, (code) => code.replace('@/lib/payments', '@/lib/card-payments'))
    copyFiles('docs/stripe-checkout.md', folder, (code) =>
      code.replace('https://shop.example', url).replace('stripePayments({', "$& baseUrl: process.env['STRIPE_URL'],"),
    )
    // The build gets no secrets and no database.
    const buildEnv = { PATH: process.env['PATH'], NEXT_TELEMETRY_DISABLED: '1' }
    await promisify(execFile)(process.execPath, [NEXT, 'build'], { cwd: folder, env: buildEnv }).catch(
      (error: unknown) => expect.fail(`${String(error)}\n${String(Object(error).stdout)}`),
    )

    const [postgres, server] = [await newDatabase(), await startServer(stripe)]
    database = new Client(postgres.url)
    cleanups.push(
      () => postgres.stop(),
      () => server.close(),
      () => database.end(),
    )
    await database.connect()
    await database.query('CREATE TABLE packs (id text PRIMARY KEY, owner text)')
    const env = {
      ...buildEnv,
      PGHOST: database.host,
      PGPORT: String(database.port),
      PGUSER: database.user,
      PGPASSWORD: database.password ?? undefined,
      PGDATABASE: database.database,
      STRIPE_URL: server.url,
      STRIPE_SECRET_KEY: 'sk_test_1',
      STRIPE_WEBHOOK_SECRET: 'whsec_test',
    }
    const app = await startApp([NEXT, 'start', '-H', '127.0.0.1', '-p', String(port)], { url, cwd: folder, env })
    cleanups.push(() => app[Symbol.asyncDispose]())
    browser = await chromium.launch({ executablePath, args: [...chromiumArgs] })
    cleanups.push(() => browser.close())
  }, 1_200_000)

  afterAll(async () => {
    for (const cleanUp of cleanups.toReversed()) await cleanUp()
  }, 120_000)

  /** Clicks "Buy" on a new device. */
  async function buy(user: string): Promise<Page> {
    const page = await browser.newPage()
    await page.context().addCookies([{ name: 'user', value: user, url }])
    await page.goto(url)
    await page.getByRole('button', { name: 'Buy' }).click()
    await page.waitForURL(/\/c\/pay\/|\/thanks/)
    return page
  }

  async function listPacks(owner: string): Promise<unknown[]> {
    return (await database.query('SELECT id FROM packs WHERE owner = $1', [owner])).rows
  }

  test('serves a charge, its state and a webhook', async () => {
    await expectBillingRoutes(url, stripe)
  })

  test('usePayment renders on the server, and pays once despite a lost response', async () => {
    expect(await (await fetch(`${url}/pay`)).text()).toContain('Checking the payment status')
    const before = stripe.ledger.charges.length
    stripe.faults.add(loseReply({ kind: 'confirm', times: 1 }))
    const page = await browser.newPage()
    const errors: Error[] = []
    page.on('pageerror', (error) => errors.push(error))
    await page.goto(`${url}/pay`)
    await page.getByRole('button', { name: 'Pay' }).dblclick()
    await page.getByText('This order has been paid.').waitFor()
    await page.reload()
    await page.getByText('This order has been paid.').waitFor()
    expect(stripe.ledger.charges).toHaveLength(before + 1)
    expect(errors).toEqual([])
  })

  test('two devices buy one credit pack, and no webhook comes', async () => {
    const before = stripe.ledger.charges.length
    const [first, second] = await Promise.all([buy('anna'), buy('anna')])
    expect(second.url()).toBe(first.url())
    expect(await (await fetch(`${url}/thanks?order=pack:anna:3`)).text()).not.toContain('Thank you!')
    await first.getByRole('button', { name: 'Pay' }).click()
    await first.getByText('Thank you!').waitFor()
    await second.getByRole('button', { name: 'Pay' }).click()
    await second.getByText('This checkout is complete').waitFor()
    await (await buy('anna')).getByText('Thank you!').waitFor()
    expect(stripe.ledger.charges).toHaveLength(before + 1)
    await expect.poll(() => listPacks('anna'), { timeout: 10_000 }).toEqual([{ id: 'pack:anna:3' }])
  })

  test('a repeated webhook grants one pack to a customer who never returns', async () => {
    stripe.paySession((await buy('ben')).url())
    const event = stripe.events.findLast(({ type }) => type === 'checkout.session.completed')!
    const deliver = async (): Promise<number> =>
      (await fetch(await stripe.webhook(event, { url: `${url}/webhook` }))).status
    expect([await deliver(), await deliver()]).toEqual([200, 200])
    await expect.poll(() => listPacks('ben'), { timeout: 5000 }).toEqual([{ id: 'pack:ben:3' }])
  })
})
