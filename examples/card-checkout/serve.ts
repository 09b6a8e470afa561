/** `./dev card-checkout`: serves the shop and the fake provider. PORT sets the shop's port; the default is 4176. */
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { build } from 'esbuild'
import express from 'express'
import { createFakeProvider } from './fake-provider.ts'
import { createShop } from './shop.ts'
import { renderCheckout, renderOffice } from './views.ts'

/** @param port a free port is used if this is absent or taken */
export async function startExample(port = 0) {
  const script = await bundlePage()
  const shopServer = await listen(port).catch(() => listen())
  const providerServer = await listen()
  const folder = mkdtempSync(join(tmpdir(), 'card-checkout-'))
  const provider = createFakeProvider(shopServer.url)
  const shop = createShop(providerServer.url, join(folder, 'journal.sqlite'))
  providerServer.app.use(provider.router)

  const { app, url } = shopServer
  app.use(shop.router)
  app.get('/', (_, res) => {
    const id = randomBytes(4).toString('hex')
    shop.orders.set(id, { amount: 48_00, currency: 'eur' })
    res.redirect(`/orders/${id}`)
  })
  app.get('/orders/:id', ({ params: { id } }, res) => {
    const order = shop.orders.get(id)
    return order ? res.send(renderCheckout(id, order)) : res.redirect('/')
  })
  app.get('/page.js', (_, res) => res.type('js').send(script))
  app.get('/office', (_, res) => res.set('Refresh', '2').send(renderOffice(provider.payments, shop.parcels)))

  const close = async (): Promise<void> => {
    shopServer.close()
    await shop.close()
    providerServer.close()
    rmSync(folder, { recursive: true, force: true })
  }
  return { url, close }
}

export async function listen(port = 0) {
  const app = express()
  const server = createServer(app).listen(port, '127.0.0.1')
  await once(server, 'listening')
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  return { app, url, close: () => server.close().closeAllConnections() }
}

export async function bundlePage(): Promise<string> {
  const { outputFiles } = await build({
    entryPoints: [join(import.meta.dirname, 'page.ts')],
    bundle: true,
    format: 'esm',
    target: 'es2022',
    write: false,
    // Only needed in this repository, where billonce resolves to its sources.
    conditions: ['billonce-source'],
  })
  return outputFiles[0]?.text ?? ''
}

if (process.argv[1] === import.meta.filename) {
  const { url, close } = await startExample(Number(process.env['PORT'] ?? 4176))
  process.once('SIGINT', () => void close().then(() => process.exit(130)))
  console.log(`checkout: ${url}\ncharges and parcels: ${url}/office`)
}
