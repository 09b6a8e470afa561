import { once } from 'node:events'
import { createRequire } from 'node:module'
import type { AddressInfo } from 'node:net'
import express5 from 'express'
import type { RequestHandler } from 'express'
import { describe, expect, onTestFinished, test } from 'vitest'
import { casesOfRun } from '../../support/length.ts'
import { postJson } from '../../support/providers/index.ts'
import { NAMES, SETUPS } from './dialects/provider-shop.ts'
import type { Name } from './dialects/provider-shop.ts'
import { createTry } from './shop.ts'
import { openWebhookShop, WEBHOOK_URL } from './webhook-shop.ts'

const express4: typeof express5 = createRequire(import.meta.url)('express-4')
const consumeBody: RequestHandler = (request, _, next) => void request.on('end', next).resume()

describe.each([
  [4, express4],
  [5, express5],
])('Express %i', (_, express) => {
  /** Serves the webhook of a shop whose customer has paid and closed the tab. */
  async function serve(name: Name, middleware: RequestHandler[]) {
    const shop = openWebhookShop(name)
    await shop.routes.handle(createTry(SETUPS[name].waitingToken, { currency: shop.order.currency }))
    shop.provider.pay()
    const server = express()
      .post('/webhook', ...middleware, shop.webhook.handleNode)
      .use(express.json())
      .listen(0, '127.0.0.1')
    onTestFinished(() => server.close().closeAllConnections())
    await once(server, 'listening')
    const post = async (event = shop.createEvent()) => {
      const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/webhook${new URL(event.url).search}`
      const response = await fetch(url, { method: 'POST', headers: event.headers, body: await event.text() })
      expect(await response.text()).toBe('')
      return response.status
    }
    return { ...shop, post }
  }

  describe.each<[string, RequestHandler[]]>(
    casesOfRun(
      [
        ['before any parser', []],
        ['behind json()', [express.json()]],
        ['behind urlencoded()', [express.urlencoded({ extended: false })]],
        ['behind both', [express.json(), express.urlencoded({ extended: true })]],
        ['behind raw()', [express.raw({ type: '*/*' })]],
        ['behind text()', [express.text({ type: '*/*' })]],
      ],
      2,
    ),
  )('%s', (_place, parsers) => {
    test.each(casesOfRun(NAMES))('ships once at %s', async (name) => {
      const { post, receipts, reports } = await serve(name, parsers)
      expect(await post(postJson(WEBHOOK_URL, '{}'))).toBe(200)
      expect(receipts).toEqual([])
      expect(await post()).toBe(200)
      expect(await post()).toBe(200)
      expect(receipts).toHaveLength(1)
      expect(reports).toEqual([])
    })
  })

  test('responds with 503 and a log if other middleware has consumed the body', async () => {
    const { post, readLog } = await serve('mollie', [express.json(), consumeBody])
    expect(await post()).toBe(503)
    expect(readLog()).toContain('already read')
  })
})
