/** A server keeps each request's tenant in `AsyncLocalStorage`. No callback may see the tenant of another request. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { execFileSync } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import { createBillingClient, memoryJournal } from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import { stripePayments } from 'billonce/stripe'
import { createTenants } from 'billonce/tenants'
import { createFakeApi, status } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import { expect, onTestFinished, test } from 'vitest'
import { casesOfRun } from '../support/length.ts'
import { nodeArguments } from '../support/node-program.ts'

// In real time, because a fake timer runs its callback in the context of the code that advances the clock.
const WAIT = { timeout: 20_000 }
const TENANTS = Array.from({ length: 12 }, (_, index) => `tenant-${index}`)
const tenant = new AsyncLocalStorage<string>()

function setUp() {
  const api = createFakeApi()
  /** The tenant that each callback was about, and the one that it saw. */
  const seen: { callback: string; own: string; context: string | undefined }[] = []
  const note = (callback: string, own: string) => void seen.push({ callback, own, context: tenant.getStore() })

  const options = {
    baseUrl: 'https://api.test',
    journal: memoryJournal(),
    concurrency: 2,
    retry: { baseDelayMs: 5 },
    fetch(url, init) {
      note('fetch', (JSON.parse(init?.body as string) as { customer: string }).customer)
      return api.fetch(url, init)
    },
    onSettled: {
      async usage({ operationId }) {
        await sleep(5)
        note('handler', operationId)
      },
    },
  } satisfies Partial<BillingClientOptions>

  function createClient(more: Partial<BillingClientOptions> = {}): BillingClient {
    const billing = createBillingClient({ ...options, scope: 'shop', ...more })
    onTestFinished(() => billing.close())
    return billing
  }

  const listHandled = () => seen.filter(({ callback }) => callback === 'handler')
  const listForeign = () => seen.filter(({ own, context }) => context !== undefined && context !== own)
  return { api, options, createClient, listHandled, listForeign }
}

function record(billing: BillingClient, name: string, background = true) {
  const usage = { meter: 'exports', quantity: 1, customer: name }
  return tenant.run(name, () => billing.recordUsage(usage, { operationId: name, background }))
}

test("queued writes and their retries run in no other call's context", { tags: 'full' }, async () => {
  const { api, createClient, listHandled, listForeign } = setUp()
  const billing = createClient()
  api.faults.add(status(502, { request: 3 }))

  await Promise.all(TENANTS.map((name) => record(billing, name)))
  await expect.poll(listHandled, WAIT).toHaveLength(TENANTS.length)

  expect(listForeign()).toEqual([])
})

test.each(casesOfRun(['a client', 'tenants']))(
  'start() of %s does not keep the context of its request',
  { tags: 'full' },
  async (source) => {
    const { options, createClient, listHandled, listForeign } = setUp()
    await record(createClient({ credentials: () => Promise.reject(new Error('signed out')) }), 'unsent', false)
    const failing = createClient({ onSettled: { usage: () => Promise.reject(new Error('not today')) } })
    await record(failing, 'unhandled', false)
    await failing.close()

    const tenants = createTenants({ ...options, credentials: ({ scope }) => ({ scope, headers: {} }) })
    onTestFinished(() => tenants.close())
    const started = source === 'tenants' ? tenants : createClient()
    tenant.run('first request', () => started.start())
    await expect.poll(listHandled, WAIT).toHaveLength(2)

    expect(listForeign()).toEqual([])
  },
)

test(
  'the handler of an awaited call has its context, and so has every handler of resume()',
  { tags: 'full' },
  async () => {
    const { createClient, listHandled } = setUp()
    const signedOut = createClient({ credentials: () => Promise.reject(new Error('signed out')) })
    for (const name of TENANTS) await record(signedOut, name, false)
    const billing = createClient()

    await record(billing, 'awaited', false)
    await tenant.run('cron', () => billing.resume())

    expect(listHandled().map(({ context }) => context)).toEqual(['awaited', ...TENANTS.map(() => 'cron')])
  },
)

/** Runs a module in a new process, and returns what it prints. `url` is that of the code under test. */
function runInNode(flags: readonly string[], code: string): string {
  const url = new URL('../../src/core/async-context.ts', import.meta.url)
  const program = `import * as hooks from 'node:async_hooks'; const url = ${JSON.stringify(url)}; ${code}`
  const args = [...nodeArguments, ...flags, '--input-type=module', '--eval', program]
  return execFileSync(process.execPath, args, { encoding: 'utf8' }).trim()
}

// Node has two implementations of `AsyncLocalStorage`, and this flag selects the one that is not its default.
const OTHER_IMPLEMENTATION = '--no-async-context-frame'

// If this fails on a new Node, it has renamed a symbol. The printed resource shows the name to add to `STORE_SYMBOLS`.
test.each(casesOfRun([[[]], [[OTHER_IMPLEMENTATION]]]))(
  'background work does not keep the context of the request that has imported billonce, with the flags %j',
  (flags) => {
    const code = `
      const tenant = new hooks.AsyncLocalStorage()
      const { runDetached } = await tenant.run('first request', () => import(url))
      const seen = await tenant.run('second request', () =>
        runDetached(async () => [tenant.getStore(), await new Promise((done) => setTimeout(() => done(tenant.getStore())))]))
      console.log(seen.some(Boolean) ? tenant.run('a store', () => new hooks.AsyncResource('sample')) : 'no context')`

    expect(runInNode(flags, code)).toBe('no context')
  },
)

test('the import leaves no async resource that Jest would report as an open handle', { tags: 'full' }, () => {
  const code = `
    const open = new Map()
    hooks.createHook({
      init: (id, type, _, resource) => resource instanceof hooks.AsyncResource && open.set(id, type),
      destroy: (id) => open.delete(id),
    }).enable()
    await import(url)
    setImmediate(() => setImmediate(() => console.log([...open.values()])))`

  expect(runInNode([], code)).toBe('[]')
})

test('a host whose waitUntil needs a request still waits for the handlers of queued writes', async () => {
  const { createClient, listHandled } = setUp()
  const work: Promise<unknown>[] = []
  const billing = createClient({ waitUntil: (promise) => void (tenant.getStore() && work.push(promise)) })

  await Promise.all(TENANTS.map((name) => record(billing, name)))
  await Promise.all(work)

  expect(listHandled()).toHaveLength(TENANTS.length)
})

test("Stripe's start() does not run onPaid in the context of its request", async () => {
  const contexts: unknown[] = []
  const shared = {
    scope: 'shop/test',
    secretKey: 'sk_test_1',
    fetch: createStripe().fetch,
    journal: memoryJournal(),
    returnUrl: 'https://shop.test/thanks',
    onError() {},
  }
  const failing = stripePayments({ ...shared, onPaid: () => Promise.reject(new Error('not today')) })
  await failing.charge('order-1', { amount: 4800, currency: 'usd', paymentMethod: 'pm_card_visa' })
  await failing.close()
  const payments = stripePayments({ ...shared, onPaid: () => void contexts.push(tenant.getStore()) })
  onTestFinished(() => payments.close())

  tenant.run('first request', () => payments.start())
  await expect.poll(() => contexts, WAIT).toHaveLength(1)

  expect(contexts).toEqual([undefined])
})
