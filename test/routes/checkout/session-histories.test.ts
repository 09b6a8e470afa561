/** Random histories of an order whose cart changes, at two servers on one journal and a provider whose look-ups fail. */
import { memoryJournal } from 'billonce'
import { prune } from 'billonce/admin'
import { expect, test, vi } from 'vitest'
import { DAY_MS, HOUR_MS } from '../../../src/core/util/time.ts'
import { loseRequest, loseResponse, respondWith } from '../../support/providers/index.ts'
import type { Fault } from '../../support/providers/index.ts'
import { fc } from '../../support/fast-check.ts'
import { checksCoverage, isFull, shareOf } from '../../support/length.ts'
import { advanceTime, settled, virtualTime } from '../../support/world.ts'
import { SessionProvider, openSessionShop } from './session-shop.ts'
import type { Session } from './session-shop.ts'
import { CHARGES_URL, createTry, ORDER, summarize } from './shop.ts'

virtualTime()

const FAULTS = {
  lostRequest: loseRequest,
  lostResponse: loseResponse,
  limited: respondWith(429),
  failedAfterwards: (forward) => (forward(), new Response('', { status: 502 })),
  slow: (forward) => new Promise((resolve) => setTimeout(resolve, 5000, forward())),
} satisfies Record<string, Fault>
const fault = fc.option(fc.constantFrom(...(Object.keys(FAULTS) as (keyof typeof FAULTS)[])), { freq: 2 })

const CUSTOMER_ACTIONS = [
  'click',
  'click',
  'click',
  'click',
  'resend',
  'ask',
  'ask',
  'cart',
  'cart',
  'cart',
  'pay',
] as const
const step = fc.record({
  action: fc.constantFrom(...CUSTOMER_ACTIONS, 'expire', 'webhook', 'restart', 'look-ups', 'weeks'),
  server: fc.nat(1),
  /** Picks a price or a session. */
  choice: fc.nat(5),
  fault,
  /** With `null`, the next step begins in the same tick. */
  pauseMs: fc.constantFrom(null, 0, 500, 4000, 45_000),
})
const history = fc.record({ steps: fc.array(step, { minLength: 15, maxLength: 35 }), isStarted: fc.boolean() })

test('every payment is handled, a second one is reported, and "unpaid" is never out of date', async () => {
  const seen = new Set<string>()
  const property = fc.asyncProperty(history, async ({ steps, isStarted }) => {
    const provider = new SessionProvider()
    const journal = memoryJournal()
    const order = { amount: 5000, currency: 'eur' }
    const handled = new Set<string>()
    const startServer = () => {
      const shop = openSessionShop(
        {
          journal,
          onSettled: { charge: (outcome) => void (outcome.status === 'succeeded' && handled.add(outcome.receipt.id)) },
        },
        { order: (_id, _request, asSent) => asSent ?? order },
        provider,
      )
      if (isStarted) shop.billing.start()
      return shop
    }
    const servers = [startServer(), startServer()]
    const listPaid = (): Session[] => provider.sessions.filter(({ status }) => status === 'paid')
    /** The customer can pay in no other session. */
    const handedOut = new Set<Session>()
    const isRecent = (session: Session, ageMs: number): boolean => Date.now() - session.atMs < ageMs
    const wrong: string[] = []
    const requests: Promise<unknown>[] = []
    const send = async (server: number, request: Request): Promise<void> => {
      const { amount } = order
      // A closed session needs a working look-up, as the limits say.
      const knownPaid = listPaid().filter((session) => isRecent(session, 34 * DAY_MS))
      const answer = await summarize(servers[server]!.routes.handle(request, { ...order }))
      seen.add(answer.split(' ', 2).join(' '))
      if (/^(402|422|200 failed)/.test(answer) && knownPaid.length > 0) wrong.push(`${answer} for a paid order`)
      if (answer.includes('succeeded') && listPaid().length === 0) wrong.push(`${answer} for an unpaid order`)
      const session = provider.sessions.find(({ id }) => answer.endsWith(`/${id}`))
      if (!session) return
      if (session.amount !== amount) wrong.push(`${answer} for another price`)
      if (handedOut.has(session)) return
      const twins = [...handedOut].filter((other) => other.amount === amount && other.status === 'open')
      if (twins.some((other) => isRecent(other, 30 * DAY_MS))) wrong.push(`${answer} beside a session for that price`)
      handedOut.add(session)
    }

    let lastTry = { key: 0, amount: order.amount }
    for (const [index, { action, server, choice, fault: name, pauseMs }] of steps.entries()) {
      const payable = [...handedOut].filter(({ status }) => status === 'open')
      const chosen = payable[choice % payable.length]
      if (action === 'click' && choice > 3) order.amount = 3000 + (index % 3) * 1000
      if (action === 'click') lastTry = { key: index, amount: order.amount }
      if (action === 'click' && name) provider.nextPosts.push(FAULTS[name])
      if (action === 'click' || action === 'resend') requests.push(send(server, createTry('hosted', lastTry)))
      if (action === 'ask') requests.push(send(server, new Request(`${CHARGES_URL}/${ORDER}`)))
      if (action === 'cart') order.amount = 3000 + (choice % 3) * 1000
      if (action === 'pay' && chosen) for (const session of choice > 3 ? payable : [chosen]) session.status = 'paid'
      if (action === 'expire' && chosen) chosen.status = 'expired'
      if (action === 'webhook') requests.push(servers[server]!.routes.refresh(ORDER).catch(() => {}))
      if (action === 'look-ups') provider.onGet = name ? FAULTS[name] : undefined
      if (action === 'restart') {
        await settled(servers[server]!.billing.close({ withinMs: 0 }))
        servers[server] = startServer()
      }
      if (action === 'weeks') {
        await settled(Promise.all(requests))
        vi.setSystemTime(Date.now() + 18 * DAY_MS)
        await settled(servers[server]!.billing.resume())
        await settled(prune(servers[server]!.billing, { bodiesAfterMs: 0 }))
      }
      if (pauseMs !== null) await advanceTime(pauseMs)
    }

    // The customer has left, and the provider works again. Only a payment in a closed session needs the webhook.
    provider.onGet = undefined
    provider.nextPosts.length = 0
    await settled(Promise.all(requests))
    const [{ billing, listAlerts, pay, routes }] = servers as [ReturnType<typeof startServer>]
    await advanceTime(3000)
    vi.setSystemTime(Date.now() + 4 * HOUR_MS)
    await settled(billing.resume())
    if (listPaid().some((session) => !isRecent(session, 34 * DAY_MS))) await settled(routes.refresh(ORDER))
    await advanceTime(2 * 60_000)
    await settled(billing.resume())
    expect([...handled].sort()).toEqual(
      listPaid()
        .map(({ id }) => id)
        .sort(),
    )
    const alerts = (await listAlerts()).filter((alert) => !alert.startsWith('rejected'))
    expect(alerts.map((alert) => alert.split(' ')[0])).toEqual(
      listPaid()
        .slice(1)
        .map(() => 'paid-twice'),
    )
    if (alerts.length > 0) seen.add('paid-twice')

    const last = await pay('hosted', { key: 'last', amount: order.amount })
    expect(last).toMatch(listPaid().length > 0 ? '200 succeeded' : '200 requires_action')
    expect(wrong).toEqual([])
    for (const server of servers) await settled(server.billing.close())
  })
  await fc.assert(property, { numRuns: isFull ? shareOf(1000) : 25 })
  const answers = [
    '200 succeeded',
    '200 requires_action',
    '200 failed',
    '422 not-possible',
    '503 checking',
    'paid-twice',
  ]
  if (checksCoverage) expect([...seen]).toEqual(expect.arrayContaining(answers))
})
