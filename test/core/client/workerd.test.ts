/** A client and `stripePayments` at module level in real workerd, where requests end and take their work with them. */
// @module-tag full
import { createFakeApi, status } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import { describe, expect, onTestFinished, test } from 'vitest'
import { bundleWorker, startWorker } from '../../support/workerd.ts'

const LONG = { tags: ['long'] }
/** Far less than any lease, and enough for a busy machine. */
const SOON = { timeout: 20_000 }

async function setUp({ hasWaitUntil = false, isInObject = false } = {}) {
  const [fakeApi, stripe] = [createFakeApi(), createStripe()]
  /** The orders for which `onPaid` has started. */
  const paid: string[] = []
  const holds = new Map<string, Promise<void>>()
  const outbound: typeof fetch = async (input, init) => {
    const { host, pathname } = new URL(input as string)
    if (pathname.startsWith('/paid/')) paid.push(pathname.slice('/paid/'.length))
    const server = { 'billing.test': fakeApi, 'api.stripe.com': stripe }[host]
    const response = (await server?.fetch(input, init)) ?? new Response()
    await [...holds].find(([part]) => pathname.includes(part))?.[1]
    return response
  }
  const script = await bundleWorker(`
    import { env, waitUntil } from 'cloudflare:workers'
    import { d1Driver, durableObjectDriver } from 'billonce/stores/sql'
    import { createShop } from './test/core/client/programs/shop-worker.ts'
    export class Shop {
      constructor({ storage }) { this.shop = createShop(durableObjectDriver(storage)) }
      fetch(request) { return this.shop.fetch(request) }
    }
    export default ${isInObject}
      ? { fetch: (request) => env.OBJECTS.getByName('shop').fetch(request) }
      : createShop(d1Driver(env.DB), ${hasWaitUntil} ? waitUntil : undefined)`)
  const worker = await startWorker(script, { outbound, durableObject: 'Shop' })
  onTestFinished(() => worker.dispose())

  const call = async (path: string): Promise<unknown> => await (await worker.fetch(path)).json()
  /** Withholds the responses to paths with this part, until the returned function is called. */
  const hold = (part: string): (() => void) => {
    let release!: () => void
    holds.set(part, new Promise((resolve) => (release = resolve)))
    return () => {
      holds.delete(part)
      release()
    }
  }
  /** Starts the calls, and ends their requests as soon as `progress` has reached their number. */
  const abandon = async (paths: string[], progress: () => number): Promise<void> => {
    const leave = hold('/leave')
    const calls = paths.map((path) => call(`${path}?leave`))
    await expect.poll(progress, SOON).toBe(paths.length)
    leave()
    expect(await Promise.all(calls)).toEqual(paths.map(() => 'left'))
  }
  const card = stripe.saveCard('pm_card_visa', 'cus_1')
  return { worker, fakeApi, stripe, paid, card, call, hold, abandon }
}

describe('without waitUntil', () => {
  test('resume() delivers a write whose Worker request has ended, without waiting for its lease', async () => {
    const { fakeApi, call, hold, abandon } = await setUp()
    const release = hold('/v1/charges')

    await abandon(['/charge/order-1'], () => fakeApi.ledger.effects.length)
    await call('/queue/order-2')
    await call('/gift/order-3')
    release()
    expect(await call('/resume')).toMatchObject({ total: 3, succeeded: 3 })
    expect(fakeApi.ledger.effects).toHaveLength(3)
    expect(await call('/list')).toEqual(['succeeded', 'succeeded', 'succeeded'])
    expect(((await call('/events')) as string[]).filter((state) => state === 'succeeded')).toHaveLength(3)
  })

  test('callbacks cut off with their Worker request block no order, and running ones are not run twice', async () => {
    const { stripe, paid, card, call, hold, abandon } = await setUp()
    const ids = ['a', 'b', 'c', 'd']
    const release = hold('/paid/')

    await abandon(
      ids.map((id) => `/rent/${id}/${card}`),
      () => paid.length,
    )
    release()
    const releaseLive = hold('/paid/live')
    const live = call(`/rent/live/${card}`)
    await expect.poll(() => paid, SOON).toContain('live')

    await call('/resume-payments')
    releaseLive()
    expect(await live).toMatchObject({ status: 'paid' })
    expect(paid.toSorted()).toEqual([...ids, ...ids, 'live'].toSorted())
    expect(stripe.ledger.charges).toHaveLength(5)
  })

  test('a repeated call and a second resume() take over from Worker requests that have ended', LONG, async () => {
    const { fakeApi, call, hold, abandon } = await setUp()
    const release = hold('/v1/charges')

    await abandon(['/charge/order-1'], () => fakeApi.ledger.requests.length)
    await abandon(['/resume'], () => fakeApi.ledger.requests.length - 1)
    release()
    expect(await call('/charge/order-1')).toMatchObject({ status: 'succeeded' })
    expect(await call('/resume')).toMatchObject({ total: 0 })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('resume() waits for a slow request that is still running', LONG, async () => {
    const { fakeApi, call, hold } = await setUp()
    const release = hold('/v1/charges')
    const charging = call('/charge/order-1')

    await expect.poll(() => fakeApi.ledger.requests, SOON).toHaveLength(1)

    setTimeout(release, 3000)
    expect(await call('/resume')).toMatchObject({ waiting: 0, failed: 0 })
    expect(await charging).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test('resume() finishes a payment whose Worker request ended while confirming it', LONG, async () => {
    const { stripe, paid, card, call, hold, abandon } = await setUp()
    const release = hold('/confirm')
    await abandon([`/rent/a/${card}`], () => stripe.ledger.charges.length)
    release()
    await call('/resume-payments')
    expect(paid).toEqual(['a'])
    expect(stripe.ledger.charges).toHaveLength(1)
  })

  test('close() does not wait for a Worker request that has ended, and later calls are rejected', LONG, async () => {
    const { fakeApi, call, hold, abandon } = await setUp()
    hold('/v1/charges')
    await abandon(['/charge/order-1'], () => fakeApi.ledger.requests.length)
    const startedAtMs = performance.now()
    await call('/close')
    expect(performance.now() - startedAtMs).toBeLessThan(SOON.timeout)
    expect(await call('/charge/order-2')).toMatch(/^ClientClosedError/)
  })

  test('an unbound ctx.waitUntil and a missing journal get errors that name the fix', LONG, async () => {
    const { fakeApi, call } = await setUp()
    expect(await call('/unbound/order-1')).toMatch(/^InvalidInputError.*=> ctx\.waitUntil/s)
    expect(await call('/no-journal/order-1')).toMatch(/^JournalUnavailableError.*d1Driver/)
    expect(await call('/list')).toEqual([])
    expect(fakeApi.ledger.requests).toEqual([])
  })
})

describe('with waitUntil', () => {
  test('a background write is retried, and a callback finishes, after the response', async () => {
    const { fakeApi, paid, card, call, hold, abandon } = await setUp({ hasWaitUntil: true })
    fakeApi.faults.add(status(503, { attempt: [1, 2] }))
    const release = hold('/v1/charges')
    expect(await call('/queue/order-1')).toMatchObject({ status: 'queued' })
    release()
    await expect.poll(() => call('/list'), SOON).toEqual(['succeeded'])
    expect(fakeApi.ledger.requests).toHaveLength(3)
    expect(fakeApi.ledger.effects).toHaveLength(1)

    const finish = hold('/paid/')
    await abandon([`/rent/a/${card}`], () => paid.length)
    finish()
    await call('/resume-payments')
    expect(paid).toEqual(['a'])
  })

  test("a callback keeps running after the customer's 5 s wait is over", LONG, async () => {
    const { paid, card, call, hold } = await setUp({ hasWaitUntil: true })
    const finish = hold('/paid/')
    expect(await call(`/rent/a/${card}`)).toMatchObject({ status: 'paid' })
    await call('/resume-payments')
    finish()
    await call('/resume-payments')
    expect(paid).toEqual(['a'])
  })
})

describe.each([
  ['on D1', false, []],
  ['in a Durable Object', true, ['long']],
])('%s', (_, isInObject, tags) => {
  test(
    'a charge and a payment are each billed once if workerd is killed before their responses',
    { tags },
    async () => {
      const { worker, fakeApi, stripe, paid, card, call, hold } = await setUp({ hasWaitUntil: true, isInObject })
      const releases = [hold('/v1/charges'), hold('/confirm')]
      const paths = ['/charge/order-1', `/rent/a/${card}`]
      const killed = Promise.allSettled(paths.map(call))

      await expect.poll(() => [fakeApi.ledger.effects.length, stripe.ledger.charges.length], SOON).toEqual([1, 1])

      await worker.restart()
      expect((await killed).map((result) => result.status)).toEqual(['rejected', 'rejected'])

      for (const release of releases) release()
      expect(await call('/list')).toEqual(['sending'])
      expect(await Promise.all(paths.map(call))).toMatchObject([{ status: 'succeeded' }, { status: 'paid' }])
      expect(fakeApi.ledger.effects).toHaveLength(1)
      expect(stripe.ledger.charges).toHaveLength(1)
      expect(paid).toEqual(['a'])
    },
  )
})
