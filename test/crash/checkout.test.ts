/** Kills a server with `checkoutRoutes` during a try, and restarts it on its journal. No webhooks are delivered. */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { chromium } from 'playwright'
import { describe, expect, onTestFinished, test } from 'vitest'
import { bundlePage } from '../../examples/card-checkout/serve.ts'
import { renderCheckout } from '../../examples/card-checkout/views.ts'
import { chromiumArgs, findBrowser } from '../support/browsers.ts'
import { removeTree } from '../support/files.ts'
import { SOON, startProvider, startServer } from './checkout-setup.ts'
import { PRICE } from './programs/checkout-routes.ts'
import type { ServerOptions } from './programs/checkout-server.ts'

const ORDER = 'order-991'
const MOMENTS = ['before the request arrives', 'before the response', 'after the response'] as const
const CARDS = [
  { name: 'a success', token: 'tok_ok', posted: '200 succeeded', polled: '200 succeeded' },
  { name: 'a decline', token: 'tok_declined', posted: '402 insufficient_funds', polled: '200 insufficient_funds' },
  { name: 'a challenge', token: 'tok_3ds', posted: '200 requires_action', polled: '200 requires_action' },
]

async function setUp(files: ServerOptions['files'] = {}) {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-checkout-'))
  onTestFinished(() => removeTree(folder))
  const provider = await startProvider()
  const start = (options: Partial<ServerOptions> = {}) =>
    startServer({ providerUrl: provider.url, database: join(folder, 'journal.sqlite'), files, ...options })

  /** Starts a server that is killed at this moment of its next try. */
  const startDoomed = async (moment: (typeof MOMENTS)[number], options: Partial<ServerOptions> = {}) => {
    const diesAfterResponse = moment === 'after the response'
    const server = await start({ ...options, diesAfterResponse })
    if (!diesAfterResponse)
      void provider.dropNext(moment === 'before the response' ? 'response' : 'request').then(server.kill)
    return server
  }
  const expectOneChargeAndParcel = async (): Promise<void> => {
    await expect.poll(() => provider.parcels, SOON).toEqual([ORDER])
    expect(provider.listCharges()).toEqual([ORDER])
  }
  return { provider, start, startDoomed, expectOneChargeAndParcel }
}

describe.each(MOMENTS)('killed %s', (moment) => {
  describe.each(CARDS)('$name', ({ token, posted, polled }) => {
    const tags = moment === 'before the response' && token === 'tok_ok' ? [] : ['full']

    async function crash(callsStart: boolean) {
      const { provider, start, startDoomed, expectOneChargeAndParcel } = await setUp()
      const doomed = await startDoomed(moment, { callsStart })
      await expect(doomed.pay(ORDER, token)).rejects.toThrow('fetch failed')
      expect(await doomed.exited).toEqual([null, 'SIGKILL'])
      expect(provider.payments).toHaveLength(moment === 'before the request arrives' ? 0 : 1)
      expect(provider.parcels).toEqual([])
      // With the other cards, the next click races `start()`, so their timing stays random.
      const server = await start({ callsStart, hasShortJitter: callsStart && token === 'tok_ok' })

      /** The customer confirms a challenge, and sends a good card in any case. That is charged only after a decline. */
      const finish = async (): Promise<void> => {
        provider.confirm(ORDER)
        await expect.poll(() => server.pay(ORDER, 'tok_ok', 'click-2'), SOON).toBe('200 succeeded')
        expect(await server.pay(ORDER, token)).toBe('200 succeeded')
        await expectOneChargeAndParcel()
        expect(provider.payments).toHaveLength(token === 'tok_declined' ? 2 : 1)
      }
      return { provider, server, finish }
    }

    test('without start(), the repeated try gets its result', { tags: ['full', ...tags] }, async () => {
      const { server, finish } = await crash(false)
      expect(await server.pay(ORDER, token)).toBe(posted)
      await finish()
    })

    test("without start(), another device's poll finishes the try", { tags: 'full' }, async () => {
      const { server, finish } = await crash(false)
      await expect.poll(() => server.find(ORDER), SOON).toBe(polled)
      await finish()
    })

    test('start() finishes the try without a page', { tags }, async () => {
      const { provider, finish } = await crash(true)
      await expect.poll(() => provider.payments, SOON).toHaveLength(1)
      await expect.poll(() => provider.parcels, SOON).toEqual(token === 'tok_ok' ? [ORDER] : [])
      await finish()
    })
  })
})

test('start() ships an order whose challenge was confirmed while the server was down', { tags: 'full' }, async () => {
  const { provider, start, expectOneChargeAndParcel } = await setUp()
  const server = await start()
  expect(await server.pay(ORDER, 'tok_3ds')).toBe('200 requires_action')
  await server.kill()
  provider.confirm(ORDER)
  await start({ callsStart: true })
  await expectOneChargeAndParcel()
})

describe.runIf(findBrowser('chromium'))('a page that waits in Chromium', { tags: 'full' }, () => {
  test.each(MOMENTS.slice(1))('shows a decline, a challenge and a success, each after a kill %s', async (moment) => {
    const { provider, start, startDoomed, expectOneChargeAndParcel } = await setUp({
      '/': { type: 'text/html; charset=utf-8', body: renderCheckout('card', ORDER, PRICE) },
      '/page.js': { type: 'text/javascript', body: await bundlePage() },
    })
    const browser = await chromium.launch({
      executablePath: findBrowser('chromium')?.path ?? '',
      args: [...chromiumArgs],
    })
    onTestFinished(() => browser.close())
    const page = await browser.newPage()
    let server = await start()
    const { port } = server
    await page.goto(server.url)
    await page.waitForSelector('output.unpaid')

    for (const [token, status] of [
      ['declined', 'declined'],
      ['3ds', 'action-required'],
      ['ok', 'paid'],
    ]) {
      // A poll can show the last result while `pay()` still waits for its retry, which would kill the next server.
      await page.waitForSelector('button[aria-disabled="false"]')
      await server.kill()
      const doomed = await startDoomed(moment, { port })
      await page.check(`[value="${token}"]`)
      await page.click('button')
      await doomed.exited
      await page.waitForSelector('output.checking')
      server = await start({ port })
      await page.waitForSelector(`output.${status}`)
    }
    await expectOneChargeAndParcel()
    expect(provider.payments.map(({ code, status }) => code ?? status)).toEqual([
      'insufficient-funds',
      'canceled',
      'paid',
    ])
  })
})
