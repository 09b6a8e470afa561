/** Runs the blocks of docs/credits.md through an ordinary week, against PostgreSQL, the fake Stripe and the AI SDK. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import * as ai from 'ai'
import { MockLanguageModelV4 } from 'ai/test'
import { createBillingClient, defineWrite, memoryJournal } from 'billonce'
import type { BillingClient, BillingClientOptions, Outcome } from 'billonce'
import { createOperationStore } from 'billonce/browser'
import { createCredits } from 'billonce/credits'
import type { Credits } from 'billonce/credits'
import { createInbox, declined, stripeEvents } from 'billonce/inbox'
import type { Transaction } from 'billonce/inbox'
import { postgresJournal } from 'billonce/postgres'
import { describeCheckout, stripePayments } from 'billonce/stripe'
import type { CheckoutOnlyOptions, Reversal, StripePayments } from 'billonce/stripe'
import { status } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import { Hono } from 'hono'
import pg from 'pg'
import ts from 'typescript'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { readHistory } from '../backend/credits/set-up.ts'
import { repositoryRoot } from '../support/bundle.ts'
import { nodeArguments } from '../support/node-program.ts'
import { newDatabase } from '../support/postgres.ts'
import type { PostgresServer } from '../support/postgres.ts'
import { blocksOf, textOf } from './markdown.ts'
import { runBlock } from './run-block.ts'

vi.setConfig({ testTimeout: 60_000, hookTimeout: 60_000 })

const PAGE = 'docs/credits.md'
const PACK = 100_000
const DAY_MS = 86_400_000

interface Guide {
  readonly app: Hono
  readonly credits: Credits
  readonly payments: StripePayments
  readonly getPackOrderId: (user: string) => Promise<string>
  readonly buyPack: (user: { id: string; createdAt: Date }, id: string) => Promise<{ url?: string; message?: string }>
  readonly createImage: (user: string, jobId: string) => Promise<{ status: string }>
  readonly streamAnswer: (user: string, id: string, prompt: string, signal: AbortSignal) => Promise<Response>
  readonly grantPlanCredits: (invoice: unknown, db: Transaction) => Promise<void>
  readonly onReversed: (id: string, reversal: Reversal, db: unknown) => Promise<unknown>
}

let server: PostgresServer
let pool: pg.Pool
let users = 0

beforeAll(async () => {
  server = await newDatabase()
  pool = new pg.Pool({ connectionString: server.url })
})
afterAll(async () => {
  await pool.end()
  await server.stop()
})

/** Starts the guide's backend for a new user. `world` is what the test controls. */
async function setUp() {
  const user = { id: `user-${++users}`, createdAt: new Date() }
  const prices = {
    price_pack: { amount: 1000, currency: 'eur' },
    price_pro: { amount: 2000, currency: 'eur', interval: 'month' },
  } as const
  const stripe = createStripe({ prices })
  const world = { aheadMs: 0, isLedgerDown: false, work: () => Promise.resolve({ cost: 5000 }), images: 0 }
  const errors: unknown[] = []
  const model = new MockLanguageModelV4()
  // Moves the database's clock for the ledger's own statements.
  const query = (text: string, values?: unknown[]) =>
    world.isLedgerDown
      ? Promise.reject(Object.assign(new Error('The disk is full.'), { code: '53100' }))
      : pool.query(text.replaceAll('clock_timestamp()', `(now() + interval '${world.aheadMs} ms')`), values)
  const ledgerPool = { connect: () => Promise.resolve({ query, release() {} }) }
  const scope = {
    Hono,
    model,
    declined,
    describeCheckout,
    postgresJournal,
    createInbox,
    streamText: (options: Parameters<typeof ai.streamText>[0]) => ai.streamText({ ...options, onError() {} }),
    toTextStream: ai.toTextStream,
    createTextStreamResponse: ai.createTextStreamResponse,
    accountOf: () => user.id,
    generateImage: () => ((world.images += 1), world.work()),
    createCredits: (options: object) => createCredits({ ...options, pool: ledgerPool }),
    stripePayments: (options: CheckoutOnlyOptions) =>
      stripePayments({
        ...options,
        scope: user.id,
        fetch: stripe.fetch,
        onReversed: (...args) => guide.onReversed(...args),
        onError: (error) => void errors.push(error),
      }),
    process: { env: { STRIPE_SECRET_KEY: 'sk_test_1', STRIPE_WEBHOOK_SECRET: 'whsec_test' } },
    Pool: function Pool() {
      return pool
    },
  }
  const functions = ['buyPack', 'createImage', 'streamAnswer', 'grantPlanCredits', 'onReversed']
  const markers = [...functions.map((name) => `function ${name}`), 'createInbox']
  const guide: Guide = await runBlock(
    PAGE,
    markers,
    scope,
    `{ app, credits, payments, getPackOrderId, ${functions.join()} }`,
  )
  onTestFinished(() => guide.payments.close())

  /** Sends every event again, newest first. */
  const deliverWebhooks = async (): Promise<void> => {
    for (const event of stripe.events.toReversed())
      await guide.app.fetch(await stripe.webhook(event, { url: 'https://saas.example/billing/webhook' }))
  }
  /** @returns the ID of the payment */
  const payPack = async (): Promise<string> => {
    const { url = '' } = await guide.buyPack(user, await guide.getPackOrderId(user.id))
    stripe.paySession(url)
    await deliverWebhooks()
    return stripe.sessionIntent(url)?.id ?? ''
  }
  const getAvailable = async (): Promise<number> => (await readHistory(guide.credits, user.id)).at(-1)?.balance ?? 0
  const grant = (amount: number) => guide.credits.grant(user.id, amount, { operationId: `gift-${amount}` })
  return { ...guide, user, stripe, world, errors, model, deliverWebhooks, payPack, getAvailable, grant }
}

test('a week of packs and images ends with the right credits', async () => {
  const { user, stripe, world, payments, getPackOrderId, buyPack, createImage, ...shop } = await setUp()
  const { getAvailable, deliverWebhooks } = shop
  const settled = { status: 'settled', cost: 5000 }

  // Monday: no credits yet, then a double click on Buy.
  expect(await createImage(user.id, 'mon')).toEqual({ status: 'insufficient', balance: 0 })
  const oldTab = await getPackOrderId(user.id)
  for (const { url } of await Promise.all([buyPack(user, oldTab), buyPack(user, oldTab)]))
    if (url) stripe.paySession(url)
  await deliverWebhooks()
  await deliverWebhooks()
  expect(await getAvailable()).toBe(PACK)

  // Tuesday: a double click on the same job, then both buttons in an old tab.
  const clicks = await Promise.all([createImage(user.id, 'mon'), createImage(user.id, 'mon')])
  expect(clicks).toMatchObject([settled, { status: 'in-progress' }])
  expect(await createImage(user.id, 'mon')).toEqual(settled)
  expect(await buyPack(user, oldTab)).toMatchObject({ message: expect.stringMatching(/already/) })
  await expect(buyPack({ ...user, id: 'other' }, oldTab)).rejects.toThrow('another user')
  expect([world.images, await getAvailable()]).toEqual([1, PACK - 5000])

  // Wednesday: the process is killed during the work, which therefore never returns.
  const work = world.work
  world.work = () => new Promise(() => {})
  void createImage(user.id, 'wed')
  await expect.poll(() => world.images, { timeout: 20_000 }).toBe(2)
  world.work = work
  expect(await createImage(user.id, 'wed')).toMatchObject({ status: 'in-progress' })
  world.aheadMs += 5 * 60_000
  expect(await createImage(user.id, 'wed')).toMatchObject(settled)

  // Thursday: an hour of errors at the model, at the database and at Stripe.
  world.work = () => Promise.reject(new Error('The model is overloaded.'))
  for (let tries = 0; tries < 3; tries += 1) await expect(createImage(user.id, 'thu')).rejects.toThrow('overloaded')
  world.work = work
  world.isLedgerDown = true
  await expect(createImage(user.id, 'thu')).rejects.toThrow('took and added no credits')
  world.isLedgerDown = false
  expect(await getAvailable()).toBe(PACK - 10_000)
  expect(await createImage(user.id, 'thu')).toMatchObject(settled)
  const second = await getPackOrderId(user.id)
  stripe.faults.add(status(401))
  expect(await buyPack(user, second)).toMatchObject({ message: expect.not.stringMatching(/already|Thank/) })
  stripe.faults.clear()

  // Friday: a wrong price from the model's table charges the hold, and never adds credits.
  world.work = () => Promise.resolve({ cost: -31_348 })
  await expect(createImage(user.id, 'fri')).rejects.toThrow('whole number of credits')

  // Saturday: a second pack, whose webhook is lost.
  stripe.paySession((await buyPack(user, second)).url ?? '')
  expect(await payments.find(second)).toMatchObject({ status: 'paid' })

  expect(stripe.ledger.charges).toHaveLength(2)
  await expect.poll(getAvailable).toBe(2 * PACK - 3 * 5000 - 8000)
  expect(await shop.credits.balance(user.id)).toMatchObject({ held: 0 })
})

describe('a reversed pack', () => {
  test('loses its share once for each refund, and gets it back if the refund fails', async () => {
    const { stripe, payPack, deliverWebhooks, getAvailable, errors } = await setUp()
    const payment = await payPack()
    const part = stripe.refund(payment, 250)
    await deliverWebhooks()
    await expect.poll(getAvailable).toBe(PACK * 0.75)
    stripe.refund(payment, 750)
    await deliverWebhooks()
    await expect.poll(getAvailable).toBe(0)
    stripe.settleRefund(part.id, 'failed')
    await deliverWebhooks()
    await expect.poll(getAvailable).toBe(PACK * 0.25)
    expect(errors).toEqual([])
  })

  test.each([
    ['won', PACK - 5000],
    ['lost', -5000],
  ] as const)('is taken back during a dispute that is then %s', async (result, available) => {
    const { user, stripe, payPack, createImage, deliverWebhooks, getAvailable } = await setUp()
    const payment = await payPack()
    await createImage(user.id, 'first')
    const dispute = stripe.dispute(payment)
    await deliverWebhooks()
    await expect.poll(getAvailable).toBe(-5000)
    expect(await createImage(user.id, 'second')).toEqual({ status: 'insufficient', balance: -5000 })
    stripe.closeDispute(dispute.id, result)
    await deliverWebhooks()
    await expect.poll(getAvailable).toBe(available)
  })

  test('keeps its credits after an inquiry, or the refund of a second payment', async () => {
    const { user, payPack, onReversed, getAvailable } = await setUp()
    const reversal = { kind: 'refund', id: 're_1', paymentId: await payPack(), amount: 1000, currency: 'eur' } as const
    await onReversed(`pack:${user.id}:1`, { ...reversal, status: 'warning_needs_response' }, undefined)
    await onReversed(`pack:${user.id}:1`, { ...reversal, status: 'succeeded', paymentId: 'pi_other' }, undefined)
    expect(await getAvailable()).toBe(PACK)
  })
})

test("a plan's credits come once for each invoice, and last three days beyond its period", async () => {
  const { user, stripe, world, payments, credits, grantPlanCredits, getAvailable } = await setUp()
  const inbox = createInbox({ pool, schema: 'billonce' })
  const source = stripeEvents<{ type: string; data: { object: unknown } }>({ secret: 'whsec_test' })
  const receive = inbox.events(
    source,
    ({ event, db }) => event.type === 'invoice.paid' && grantPlanCredits(event.data.object, db),
  )
  const answer = await payments.signUp(`plan:${user.id}`, {
    stripe: { line_items: [{ price: 'price_pro', quantity: 1 }], subscription_data: { metadata: { user: user.id } } },
    customer: 'cus_1',
  })
  stripe.paySession(answer.status === 'requires-action' ? answer.url : '')
  await payments.find(answer.orderId)
  const renewal = stripe.renew(stripe.ledger.subscriptions[0]?.id ?? '')
  // Under a second account, the inbox runs the handler again.
  for (const account of ['saas', 'again'])
    for (const event of stripe.events) await receive(await stripe.webhook(event), { account })
  await inbox.resume()
  await grantPlanCredits({ ...renewal, id: 'in_upgrade', billing_reason: 'subscription_update' }, pool)
  expect(await getAvailable()).toBe(1_000_000)

  const firstEndMs = Number(renewal.lines.data[0]?.period.start) * 1000
  expect((await credits.balance(user.id)).nextExpiry).toEqual({
    amount: 500_000,
    at: new Date(firstEndMs + 3 * DAY_MS),
  })
  world.aheadMs = firstEndMs + 4 * DAY_MS - Date.now()
  expect(await getAvailable()).toBe(500_000)
})

describe('a streamed answer', () => {
  type Part = Awaited<ReturnType<MockLanguageModelV4['doStream']>>['stream'] extends ReadableStream<infer P> ? P : never
  const PROMPT = 'p'.repeat(20)
  const TEXT = 't'.repeat(40)
  const ESTIMATE = 15
  const START: Part[] = [
    { type: 'text-start', id: '1' },
    { type: 'text-delta', id: '1', delta: TEXT },
  ]
  const FINISH: Part = {
    type: 'finish',
    finishReason: { unified: 'stop', raw: 'stop' },
    usage: {
      inputTokens: { total: 7, noCache: 7, cacheRead: 0, cacheWrite: 0 },
      outputTokens: { total: 30, text: 30, reasoning: 0 },
    },
  }

  /** Starts an answer, and reads its first text. */
  async function startAnswer() {
    const shop = await setUp()
    await shop.grant(5000)
    let provider!: ReadableStreamDefaultController<Part>
    shop.model.doStream = ({ abortSignal }) => {
      const stream = new ReadableStream<Part>({ start: (controller) => void (provider = controller) })
      for (const part of START) provider.enqueue(part)
      abortSignal?.addEventListener('abort', () => provider.error(abortSignal.reason))
      return Promise.resolve({ stream })
    }
    const request = new AbortController()
    const ask = (signal = new AbortController().signal) => shop.streamAnswer(shop.user.id, 'm1', PROMPT, signal)
    const reader = (await ask(request.signal)).body!.pipeThrough(new TextDecoderStream()).getReader()
    expect((await reader.read()).value).toBe(TEXT)
    return { ...shop, provider, request, reader, ask }
  }

  test('that is read to the end costs its reported usage, once', async () => {
    const { provider, reader, ask, getAvailable } = await startAnswer()
    const doubleClick = await ask()
    expect([doubleClick.status, await doubleClick.json()]).toMatchObject([409, { status: 'in-progress' }])
    provider.enqueue(FINISH)
    provider.close()
    expect((await reader.read()).done).toBe(true)
    expect(await getAvailable()).toBe(5000 - 37)
    expect(await (await ask()).json()).toEqual({ status: 'settled', cost: 37 })
  })

  test.each<[string, (answer: Awaited<ReturnType<typeof startAnswer>>) => unknown]>([
    ['is aborted', ({ request }) => request.abort()],
    ['is left by its client', ({ reader }) => reader.cancel()],
    ['loses its connection to the provider', ({ provider }) => provider.error(new Error('reset'))],
    ['gets an error from the provider', ({ provider }) => provider.enqueue({ type: 'error', error: 'overloaded' })],
  ])('that %s costs the estimate, and can be retried', async (name, breakOff) => {
    const answer = await startAnswer()
    await breakOff(answer)
    const told = await answer.reader.read().then(
      () => 'ended',
      () => 'failed',
    )
    expect(told).toBe(name.includes('client') ? 'ended' : 'failed')
    const getBalance = () => answer.credits.balance(answer.user.id)
    await expect.poll(getBalance, { timeout: 20_000 }).toMatchObject({ available: 5000 - ESTIMATE, held: 0 })
    const retry = await answer.ask()
    expect(retry.status).toBe(200)
    await retry.body?.cancel()
    await expect.poll(getBalance, { timeout: 20_000 }).toMatchObject({ held: 0 })
  })

  test('costs nothing if the provider fails before any text, and is refused without credits', async () => {
    const { user, model, grant, streamAnswer, getAvailable } = await setUp()
    const ask = () => streamAnswer(user.id, 'm1', PROMPT, new AbortController().signal)
    expect((await ask()).status).toBe(402)
    await grant(5000)
    model.doStream = () => Promise.reject(new Error('The key is wrong.'))
    await expect((await ask()).text()).rejects.toThrow('broke off')
    expect(await getAvailable()).toBe(5000)
  })

  test('whose process is killed costs the estimate after the timeout', async () => {
    const { user, world, grant, getAvailable } = await setUp()
    await grant(5000)
    const block = blocksOf(textOf(PAGE), 'ts').find(({ code }) => code.includes('function streamAnswer'))
    const program = `${ts.transpile(block?.code ?? '', { target: ts.ScriptTarget.ES2022 })}
      import { MockLanguageModelV4 } from 'ai/test'
      import { createCredits } from 'billonce/credits'
      import pg from 'pg'
      const credits = createCredits({ pool: new pg.Pool({ connectionString: '${server.url}' }), schema: 'billonce' })
      const stream = new ReadableStream({ start: (to) => ${JSON.stringify(START)}.forEach((part) => to.enqueue(part)) })
      const model = new MockLanguageModelV4({ doStream: { stream } })
      setInterval(() => {}, 1000)
      await (await streamAnswer('${user.id}', 'm1', '${PROMPT}')).text()`
    const args = [...nodeArguments, '--input-type=module', '--eval', program]
    const child = spawn(process.execPath, args, { cwd: repositoryRoot, stdio: 'inherit' })
    onTestFinished(() => void child.kill('SIGKILL'))
    const sql = `SELECT FROM billonce.billonce_credit_accounts WHERE account = $1 AND version = 3`
    // The third write, after the grant and the hold, is the first report.
    await expect.poll(async () => (await pool.query(sql, [user.id])).rowCount, { timeout: 50_000 }).toBe(1)
    child.kill('SIGKILL')
    await once(child, 'exit')
    expect(await getAvailable()).toBe(5000 - 1020)
    world.aheadMs = 5 * 60_000
    expect(await getAvailable()).toBe(5000 - ESTIMATE)
  })
})

describe('from a page', () => {
  interface Rendered {
    readonly text: string
    readonly onClick: () => Promise<unknown>
  }

  async function openPage() {
    const shop = await setUp()
    const network = { fault: undefined as 'unsent' | 'lost' | 'late' | undefined, late: [] as Request[] }
    const fetch: typeof globalThis.fetch = async (input, init) => {
      const sent = new Request(input, init)
      const request = new Request(sent, { body: await sent.text(), method: 'POST', signal: null })
      if (network.fault === 'late') network.late.push(request)
      else if (network.fault === 'lost') await shop.app.fetch(request)
      else return await shop.app.fetch(request)
      throw new TypeError('fetch failed')
    }
    const client = {} as BillingClient
    type Writes = NonNullable<BillingClientOptions['writes']>
    const { writes, dropJob } = await runBlock<{ writes: Writes; dropJob: (outcome: Outcome) => Promise<void> }>(
      PAGE,
      'function dropJob',
      { billing: client, defineWrite },
      '{ writes: [refund], dropJob }',
    )
    const options = { baseUrl: 'https://saas.example', scope: shop.user.id, journal: memoryJournal(), fetch, writes }
    const credentials = () =>
      network.fault === 'unsent'
        ? Promise.reject(new Error('No token while offline.'))
        : { scope: shop.user.id, headers: {} }
    const billing = createBillingClient({ ...options, credentials, retry: { maxAttempts: 1 } })
    Object.assign(client, billing)
    onTestFinished(() => billing.close())

    const code = blocksOf(textOf(PAGE), 'tsx')[0]?.code.replace(/^(?:import .*$|export )/gm, '') ?? ''
    const compiled = ts.transpile(code, { target: ts.ScriptTarget.ES2022, jsx: ts.JsxEmit.React }, 'page.tsx')
    const useOperation = (_: unknown, kind: 'credits', name: { operationId: string }) => {
      const { getState, start } = createOperationStore(billing, kind, name)
      return { state: getState(), start }
    }
    const React = { createElement: (_: string, props: object | null, text: string) => ({ ...props, text }) }
    // oxlint-disable-next-line typescript/no-implied-eval -- the code is the manual's
    const run = new Function('React', 'useOperation', 'billing', `${compiled}; return Generate({ image: 'cat' })`)
    return { ...shop, network, billing, dropJob, render: () => run(React, useOperation, billing) as Rendered }
  }

  test('the button works again after a top-up, and a double click pays once', async () => {
    const { render, grant, getAvailable } = await openPage()
    expect(render().text).toBe('Generate')
    for (let click = 0; click < 2; click += 1) {
      await render().onClick()
      expect(render().text).toBe('Top up, then try again')
    }
    await grant(1000)
    const { onClick } = render()
    await Promise.all([onClick(), onClick()])
    await onClick()
    expect([render().text, await getAvailable()]).toEqual(['400 credits used', 600])
  })

  test("declines an old tab's price, and cannot refund what the server has charged", async () => {
    const { user, app, billing, grant, createImage, getAvailable } = await openPage()
    await grant(9000)
    const outcome = await billing.consumeCredits({ amount: 300 }, { operationId: 'old' })
    expect(outcome).toMatchObject({ status: 'rejected', rejection: { code: 'wrong_price' } })
    await createImage(user.id, '1')
    const request = { method: 'POST', headers: { 'idempotency-key': 'k' }, body: '{"key":"image:1"}' }
    expect((await app.request('/v1/credits/refund', request)).status).toBe(200)
    expect(await getAvailable()).toBe(4000)
  })

  test.each([
    ['unsent', 'deferred', []],
    ['lost', 'unknown', ['consume', 'refund']],
    ['late', 'unknown', ['refund']],
  ] as const)('a dropped job costs nothing if its request was %s', async (fault, expected, kinds) => {
    const { user, app, credits, network, billing, render, dropJob, grant, getAvailable } = await openPage()
    await grant(1000)
    network.fault = fault
    await render().onClick()
    expect(render().text).toBe('Not confirmed yet')
    const outcome = (await billing.find({ kind: 'credits', operationId: 'image:cat' }))!
    expect(outcome.status).toBe(expected)
    network.fault = undefined
    await dropJob(outcome)
    const listKinds = async () => (await readHistory(credits, user.id)).slice(1).map(({ kind }) => kind)
    await expect.poll(listKinds, { timeout: 20_000 }).toEqual(kinds)
    for (const request of network.late) expect((await app.fetch(request)).status).toBe(402)
    await billing.resume()
    expect([await listKinds(), await getAvailable()]).toEqual([kinds, 1000])
  })
})
