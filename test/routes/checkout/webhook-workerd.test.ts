/** `checkoutWebhook` at module level in real workerd, where no request may await another's promise. */
// @module-tag full
import { expect, onTestFinished, test } from 'vitest'
import { bundleWorker, startWorker } from '../../support/workerd.ts'
import { SETUPS } from './dialects/provider-shop.ts'
import { createTry, ORDER } from './shop.ts'
import { makeUpEvent, WEBHOOK_URL } from './webhook-shop.ts'

const PROVIDERS = ['checkoutCom', 'mollie', 'paystack', 'razorpay', 'square'] as const

test.for(PROVIDERS)('ships once for concurrent events of %s, and reports another payment', async (name) => {
  const { Fake, currency, waitingToken } = SETUPS[name]
  const provider = new Fake()
  const script = await bundleWorker(`
    import { env } from 'cloudflare:workers'
    import { createBillingClient } from 'billonce'
    import { checkoutRoutes, checkoutWebhook, ${name} } from 'billonce/checkout'
    import { d1Driver, sqlJournal } from 'billonce/stores/sql'
    const effects = []
    const record = (effect) => scheduler.wait(100).then(() => void effects.push(effect))
    const billing = createBillingClient({
      baseUrl: '${provider.baseUrl}',
      credentials: ${JSON.stringify(provider.credentials)},
      scope: 'shop/test',
      journal: sqlJournal(d1Driver(env.DB)),
      dialect: ${name}({ returnUrl: () => 'https://shop.test/' }),
      onSettled: { charge: ({ status }) => record(status) },
    })
    const routes = checkoutRoutes(billing, {
      order: () => ({ amount: 5000, currency: '${currency}', metadata: { email: 'ada@shop.test' } }),
    })
    const webhook = checkoutWebhook(billing, { onUnknownPayment: ({ id }) => record('reported ' + id) })
    export default {
      fetch: (request) =>
        request.method === 'GET' ? Response.json(effects) : (request.url.includes('/webhook') ? webhook : routes).handle(request),
    }`)
  const worker = await startWorker(script, { outbound: provider.fetch })
  onTestFinished(() => worker.dispose())
  const post = async (request = provider.createWebhook(`${WEBHOOK_URL}?order=${ORDER}`)) => {
    const { pathname, search } = new URL(request.url)
    const init = { method: 'POST', headers: Object.fromEntries(request.headers), body: await request.text() }
    return (await worker.fetch(pathname + search, init)).status
  }
  const listEffects = async (): Promise<unknown> => await (await worker.fetch('/')).json()

  await post(createTry(waitingToken, { currency }))
  provider.pay()
  expect((await Promise.all([post(), post(), post()])).toSorted((a, b) => a - b).join()).toMatch(/^200(,200|,503){2}$/)
  expect(await listEffects()).toEqual(['succeeded'])
  expect(await post()).toBe(200)
  expect(await post(makeUpEvent(name, 'missing'))).toBe(200)

  provider.payments.push({ ...provider.latest, id: 'other' })
  expect(await post()).toBe(200)
  expect(await post()).toBe(503)
  expect(await listEffects()).toEqual(['succeeded', 'reported other'])
})
