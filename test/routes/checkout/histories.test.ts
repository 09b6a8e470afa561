/** Random histories of two customers, each with two devices, at two servers on one journal. */
import { memoryJournal } from 'billonce'
import { expect, test } from 'vitest'
import { MINUTE_MS } from '../../../src/core/util/time.ts'
import { byKey, cardDialect, CardProvider } from '../../support/card-provider.ts'
import { loseRequest, loseResponse, respondWith } from '../../support/providers/index.ts'
import type { Fault } from '../../support/providers/index.ts'
import { fc } from '../../support/fast-check.ts'
import { checksCoverage, isFull, shareOf } from '../../support/length.ts'
import { advanceTime, settled, virtualTime } from '../../support/world.ts'
import { CHARGES_URL, createTry, openShop, summarize } from './shop.ts'

virtualTime()

const ORDERS = ['order-ada', 'order-bea']
const FAULTS = {
  lostRequest: loseRequest,
  lostResponse: loseResponse,
  limited: respondWith(429),
  failedAfterwards: (forward) => (forward(), new Response('', { status: 502 })),
  slow: (forward) => new Promise((resolve) => setTimeout(() => resolve(forward()), 5000)),
  arrivesLate: (forward) => (setTimeout(forward, 40_000), loseRequest(forward)),
} satisfies Record<string, Fault>

const step = fc.record({
  action: fc.constantFrom('click', 'click', 'click', 'resend', 'ask', 'confirm', 'abandon', 'webhook', 'restart'),
  order: fc.constantFrom(...ORDERS),
  device: fc.nat(1),
  server: fc.nat(1),
  card: fc.constantFrom('bad', '3ds', 'bad', '3ds', 'slow', 'ok'),
  fault: fc.option(fc.constantFrom(...(Object.keys(FAULTS) as (keyof typeof FAULTS)[])), { freq: 2 }),
  /** With `null`, the next step begins in the same tick. */
  pauseMs: fc.constantFrom(null, 0, 500, 4000, 45_000),
})
const history = fc.record({
  steps: fc.array(step, { minLength: 10, maxLength: 25 }),
  hasLookUp: fc.boolean(),
  keepsRejections: fc.boolean(),
  isStarted: fc.boolean(),
})

type Generated<T> = T extends fc.Arbitrary<infer Value> ? Value : never
type Step = Generated<typeof step>
type History = Generated<typeof history>
type World = ReturnType<typeof createWorld>

test('an order is charged once and ships, and a page hears "no" only while no payment has worked or is open', async () => {
  const seen = new Set<string>()
  const property = fc.asyncProperty(history, async ({ steps, ...options }) => {
    const world = createWorld(options, seen)

    await playSteps(world, steps)

    await expectEveryChargeToShip(world)
    await expectUnpaidOrdersToBePayable(world)
    expectTruthfulAnswers(world)

    for (const { billing } of world.servers) await settled(billing.close())
  })

  await fc.assert(property, { numRuns: isFull ? shareOf(600) : 15 })

  const answers = ['200 succeeded', '200 requires_action', '402 declined', '422 not-possible', '503 checking']
  if (checksCoverage) expect([...seen]).toEqual(expect.arrayContaining(answers))
})

/** Starts the two servers. `seen` collects the kinds of response across all histories. */
function createWorld({ hasLookUp, keepsRejections, isStarted }: Omit<History, 'steps'>, seen: Set<string>) {
  const provider = new CardProvider()
  const journal = memoryJournal()
  const shipped = new Set<string>()
  const startServer = () => {
    const shop = openShop(
      {
        journal,
        dialect: cardDialect({ keepsRejections, ...(hasLookUp && byKey) }),
        onSettled: { charge: (outcome) => void (outcome.status === 'succeeded' && shipped.add(outcome.receipt.id)) },
      },
      {
        cancel: ({ receipt }) =>
          provider.end(
            'failed',
            provider.payments.find(({ id }) => id === receipt.id),
          ),
      },
      provider,
    )
    if (isStarted) shop.billing.start()
    return shop
  }

  return {
    provider,
    shipped,
    seen,
    startServer,
    servers: [startServer(), startServer()],
    /** The card tokens whose request got a "no". */
    toldNo: new Set<string>(),
    /** The responses that contradicted the provider's payments. */
    wrong: [] as string[],
    /** The steps do not await their requests, so that these can overlap. */
    requests: [] as Promise<unknown>[],
    /** The order's payments that are paid or still open. */
    listLive: (order: string) => provider.payments.filter((one) => one.order === order && one.status !== 'failed'),
  }
}

/** After each step, checks that its order has at most one paid or open payment. */
async function playSteps(world: World, steps: readonly Step[]): Promise<void> {
  const { provider, servers, requests, startServer, listLive } = world
  /** The card tokens submitted so far, for each order and device. */
  const clicks = new Map<string, string[]>()

  for (const [index, { action, order, device, server, card, fault, pauseMs }] of steps.entries()) {
    const tokens = clicks.get(order + device) ?? []
    clicks.set(order + device, tokens)
    if (fault) provider.nextPosts.push(FAULTS[fault])

    if (action === 'click') tokens.push(`${card}-${index}`)
    if ((action === 'click' || action === 'resend') && tokens.length > 0) {
      // Both devices number their keys alike, as `backend()` does.
      const request = createTry(tokens.at(-1), { key: tokens.length, operationId: order })
      requests.push(sendAndRecord(world, server, order, request, tokens.at(-1)))
    }
    if (action === 'ask') requests.push(sendAndRecord(world, server, order, new Request(`${CHARGES_URL}/${order}`)))
    if (action === 'confirm' || action === 'abandon')
      for (const payment of listLive(order)) provider.end(action === 'confirm' ? 'paid' : 'failed', payment)
    if (action === 'webhook') requests.push(servers[server]!.routes.refresh(order).catch(() => {}))
    if (action === 'restart') {
      await servers[server]!.billing.close({ withinMs: 0 })
      servers[server] = startServer()
    }
    if (pauseMs !== null) await advanceTime(pauseMs)

    expect(listLive(order).length).toBeLessThanOrEqual(1)
  }
}

/** Sends a page's request, and records what `expectTruthfulAnswers` checks at the end. */
async function sendAndRecord(
  world: World,
  server: number,
  order: string,
  request: Request,
  token?: string,
): Promise<void> {
  const { servers, seen, toldNo, wrong, listLive } = world
  const liveBefore = listLive(order)
  const answer = await summarize(servers[server]!.routes.handle(request))

  const isNo = /^(402|422|200 failed)/.test(answer)
  seen.add(answer.split(' ', 2).join(' '))
  if (isNo && token) toldNo.add(token)
  if (isNo && liveBefore.some(({ status }) => status !== 'failed')) wrong.push(`${order}: ${answer}`)
  if (answer.includes('succeeded') && listLive(order)[0]?.status !== 'paid') wrong.push(`${order}: ${answer}`)
}

/** The customers have left. Only the background work can ship. */
async function expectEveryChargeToShip({ provider, servers, requests, shipped }: World): Promise<void> {
  provider.nextPosts.length = 0
  await settled(Promise.all(requests))
  servers[0]!.billing.start()
  await advanceTime(10 * MINUTE_MS)

  expect([...shipped].sort()).toEqual(provider.charges.map(({ id }) => id).sort())
}

/** The open payments expire. Each customer can then pay, unless she already has, or has tried too often. */
async function expectUnpaidOrdersToBePayable({ provider, servers, listLive }: World): Promise<void> {
  for (const payment of provider.payments) provider.end('failed', payment)

  for (const order of ORDERS) {
    const answer = await servers[1]!.pay('ok-last', { operationId: order })
    expect(listLive(order)).toMatchObject(answer === '422 too-many-tries' ? [] : [{ status: 'paid' }])
  }
}

function expectTruthfulAnswers({ provider, toldNo, wrong }: World): void {
  expect(provider.charges.filter(({ token }) => toldNo.has(token))).toEqual([])
  expect(wrong).toEqual([])
}
