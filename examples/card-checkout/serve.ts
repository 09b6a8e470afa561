/** `./dev card-checkout`: serves the shop and the fake providers. PORT sets the shop's port; the default is 4176. */
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { findAlerts } from 'billonce/admin'
import { checkoutCom, mollie } from 'billonce/checkout'
import { createFakeProvider } from 'billonce/testing'
import { build } from 'esbuild'
import express from 'express'
import { createSandbox } from './sandbox.ts'
import { createShop } from './shop.ts'
import { renderCheckout, renderOffice } from './views.ts'
import type { Flow } from './views.ts'

const PRICE = { amount: 48_00, currency: 'eur' }

/** @param port a free port is used if this is absent or taken */
export async function startExample(port = 0) {
  const script = await bundlePage()
  const server = await listen(port).catch(() => listen())
  const { app, url } = server
  const folder = mkdtempSync(join(tmpdir(), 'card-checkout-'))
  const shops = (['hosted', 'card'] as const).map((flow) => {
    const shop = startShop(flow, `${url}/${flow}`, join(folder, `${flow}.sqlite`))
    app.use(`/${flow}`, shop.router)
    return shop
  })
  app.get('/', (_, res) => res.redirect('/hosted'))
  app.get('/page.js', (_, res) => res.type('js').send(script))
  app.get('/office', async (_, res) => {
    const charges = shops.flatMap((shop) => shop.listCharges())
    const parcels = shops.flatMap((shop) => shop.parcels)
    const alerts = await Promise.all(shops.map((shop) => findAlerts(shop.billing)))
    res.set('Refresh', '2').send(renderOffice(charges, parcels, alerts.flat()))
  })

  const close = async (): Promise<void> => {
    server.close()
    for (const shop of shops) await shop.close()
    await rm(folder, { recursive: true, force: true })
  }
  return { url, shops, close }
}

function startShop(flow: Flow, url: string, journalPath: string) {
  // A real shop keeps one fixed, unguessable path in its configuration.
  const webhookPath = `/webhooks/${randomBytes(16).toString('hex')}`
  const webhookUrl = url + webhookPath
  const returnUrl = (id: string): string => `${url}/orders/${id}`
  const dialect =
    flow === 'hosted'
      ? mollie({ returnUrl, webhookUrl: (id) => `${webhookUrl}?order=${id}` })
      : checkoutCom({ returnUrl })
  const fake = createFakeProvider(flow === 'hosted' ? 'mollie' : 'checkoutCom')
  const sandbox = createSandbox(fake, { flow, price: PRICE, url, webhookUrl })
  const shop = createShop(
    { baseUrl: 'https://api.provider.test', dialect, fetch: sandbox.fetch },
    webhookPath,
    journalPath,
  )

  const { router, orders } = shop
  router.use(sandbox.router)
  router.get('/', (_, res) => {
    const id = randomBytes(4).toString('hex')
    orders.set(id, { ...PRICE, status: 'open', paymentId: null })
    res.redirect(returnUrl(id))
  })
  router.get('/orders/:id', ({ params: { id } }, res) => {
    const order = orders.get(id)
    return order ? res.send(renderCheckout(flow, id, order)) : res.redirect(url)
  })
  const listCharges = () =>
    [...orders.keys()].flatMap((order) => fake.charges(order).map((charge) => ({ order, ...charge })))
  return { ...shop, listCharges }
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
