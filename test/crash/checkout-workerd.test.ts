/** `checkoutRoutes` and its client at module level in real workerd, where no request may await another's promise. */
// @module-tag full
import { expect, onTestFinished, test } from 'vitest'
import { bundleWorker, startWorker } from '../support/workerd.ts'
import { createRequests, SOON, startProvider } from './checkout-setup.ts'

const ORDER = 'order-991'

test('charges and ships once through a decline, a kill, concurrent polls and a webhook', async () => {
  const provider = await startProvider()
  const script = await bundleWorker(`
    import { env } from 'cloudflare:workers'
    import { d1Driver, sqlJournal } from 'billonce/stores/sql'
    import { createCheckout } from './test/crash/programs/checkout-routes.ts'
    const { routes } = createCheckout('https://provider.test', sqlJournal(d1Driver(env.DB)))
    export default {
      fetch: async (request) =>
        request.url.endsWith('/webhook') ? Response.json(await routes.refresh('${ORDER}')) : routes.handle(request),
    }`)
  const worker = await startWorker(script, {
    outbound: (url, init) => fetch(provider.url + new URL(url as string).pathname, init),
  })
  onTestFinished(() => worker.dispose())
  const { pay, find } = createRequests((path, init) => worker.fetch(path, init))

  expect(await find(ORDER)).toBe('200 not-paid')
  expect(await pay(ORDER, 'tok_declined')).toBe('402 insufficient_funds')

  const restarted = provider.dropNext('response').then(() => worker.restart())
  await expect(pay(ORDER, 'tok_3ds')).rejects.toThrow('fetch failed')
  await restarted
  expect(await pay(ORDER, 'tok_3ds')).toBe('200 requires_action')
  const responses = await Promise.all([find(ORDER), find(ORDER), pay(ORDER, 'tok_3ds'), pay(ORDER, 'tok_declined')])
  expect(new Set(responses)).toEqual(new Set(['200 requires_action']))

  provider.confirm(ORDER)
  const refresh = async (): Promise<unknown> => await (await worker.fetch('/webhook')).json()
  expect(await Promise.all([refresh(), refresh()])).toMatchObject([{ status: 'succeeded' }, { status: 'succeeded' }])
  await expect.poll(() => provider.parcels, SOON).toEqual([ORDER])
  expect(await pay(ORDER, 'tok_ok')).toBe('200 succeeded')
  expect(provider.payments.map(({ status }) => status)).toEqual(['failed', 'paid'])
  expect(provider.parcels).toEqual([ORDER])
})
