/**
 * A phone hands its stuck trips to support, with the app and the server of docs/guides/mobile/offline-apps.md. Each
 * history has to bill once, and leave no row. offline-browser.test.ts has real tabs and a service worker.
 */
import * as billonce from 'billonce'
import type { BillingClient } from 'billonce'
import * as admin from 'billonce/admin'
import { checkServer } from 'billonce/testing'
import { afterAll, beforeAll, beforeEach, describe, expect, test, vi } from 'vitest'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { casesOfRun } from '../support/length.ts'
import { blocksOf, readFile } from './markdown.ts'
import { advanceTime, createPostJson, failToFetch, toFetch } from './phone-time.ts'
import type { Respond } from './phone-time.ts'
import { createPhone, loseFirstResponse, stubBrowser, withStoredKeys } from './phone.ts'
import { runBlock } from './run-block.ts'
import { GUIDE, startTripsServer, toScope } from './trips-server.ts'
import type { TripsServer } from './trips-server.ts'

const SAVED = 'Saved on this device'
const STUCK = 'Support will book this. Do not enter it again'
const TRIP = { account: 'org_3', customer: 'cus_1', km: 12 }
const FIX = { customer: 'cus_1' }

let server: TripsServer

beforeAll(async () => {
  server = await startTripsServer()
})
afterAll(() => server[Symbol.asyncDispose]())
stubBrowser()
beforeEach(() => server.createTables())

function setUpPhone(serve: Respond = server.serve) {
  const phone = createPhone(serve)

  return Object.assign(phone, {
    async expectBilledOnce(tab: { labels: string[] }, trips = [TRIP]) {
      expect(await server.listTrips(), 'the billed trips').toEqual(trips)
      expect(tab.labels, "the phone's list").toEqual([])
      expect(await server.listStuck(), "support's list").toEqual([])
      expect(await admin.findAlerts(phone.journal), 'the alerts').toEqual([])
      expect(phone.notified.join(), 'the error tracker').not.toContain('cus_')
    },
    /** Leaves a trip that was never sent, and signs its user out. */
    async strandTrip(options?: { edit: (code: string) => string }) {
      const tab = await phone.launch('ada', options)
      Object.assign(navigator, { onLine: false })
      await tab.drive()
      await tab.signOut()
      Object.assign(navigator, { onLine: true })
    },
  })
}

describe.each(
  casesOfRun([
    ['behind middleware that stores keys', () => withStoredKeys(server.serve)],
    ['as printed', () => server.serve],
  ]),
)('with the server %s', (_, createServe) => {
  test('support corrects a rejected trip', { tags: 'full' }, async () => {
    const phone = setUpPhone(createServe())
    const tab = await phone.launch()
    await tab.drive('cus_unknown')
    expect(tab.labels).toEqual([STUCK])

    await advanceTime(HOUR_MS)
    expect(tab.labels).toEqual([])
    expect(await server.listStuck()).toMatchObject([
      { account: 'org_3', alert: { reason: 'rejected', detail: 'invalid' }, body: { customer: 'cus_unknown' } },
    ])

    await server.repairAll()
    expect(await server.listStuck(), 'without a correction').toHaveLength(1)
    await server.repairAll(FIX)
    await phone.expectBilledOnce(tab)
    expect(phone.notified).toHaveLength(1)
  })

  test('support corrects a trip that is rejected after a lost response', { tags: 'full' }, async () => {
    const phone = setUpPhone(createServe())
    phone.onWrite = loseFirstResponse(phone.serve)
    const first = await phone.launch()
    await first.drive('cus_unknown')
    expect(first.labels).toEqual([STUCK])
    first.kill()

    const tab = await phone.launch('ada', { afterDays: 1 })
    await server.repairAll(FIX)
    await advanceTime(2 * HOUR_MS)

    await phone.expectBilledOnce(tab)
  })

  test.each(casesOfRun(['before', 'after']))(
    'the user corrects a reported trip with tryAgain, %s support',
    { tags: 'full' },
    async (when) => {
      const phone = setUpPhone(createServe())
      const tab = await phone.launch()
      const { id, startedAt } = await tab.drive('cus_unknown')
      await advanceTime(HOUR_MS)
      const [row = {}] = await server.listStuck()

      if (when === 'after') await server.repairTrip(row, FIX)
      // A browser sends a new revision only once it knows that the rejection is final.
      const decision = { source: 'decision', by: 'app', why: 'not booked', found: 'not-applied' } as const
      await admin.recordEvidence(tab.billing, { kind: 'usage', operationId: id }, decision)
      const usage = { meter: 'km', quantity: 12, ...FIX, occurredAt: new Date(startedAt), metadata: { trip: id } }
      const [outcome] = await Promise.all([
        tab.billing.recordUsage(usage, { operationId: id, tryAgain: true }),
        advanceTime(MINUTE_MS),
      ])
      await server.repairTrip(row, FIX)

      expect(outcome).toMatchObject({ status: 'succeeded', revision: 2 })
      await phone.expectBilledOnce(tab)
    },
  )

  test.each(
    casesOfRun([
      ['billed', 0],
      ['not billed', 1],
    ]),
  )('an unknown trip that was %s', { tags: 'full' }, async (_name, stuckRows) => {
    const phone = setUpPhone(createServe())
    phone.onWrite = async (request) => (stuckRows === 0 && (await phone.serve(request)), failToFetch())
    const first = await phone.launch()
    await first.drive()
    first.kill()

    phone.onWrite = phone.serve
    phone.onReport = failToFetch
    const tab = await phone.launch('ada', { afterDays: 35 })
    // The search finds a trip that was billed.
    expect(tab.labels).toEqual(Array(stuckRows).fill(STUCK))
    expect(phone.booked.size).toBe(1 - stuckRows)
    phone.onReport = phone.serve
    await advanceTime(HOUR_MS)

    const reports = Array(stuckRows).fill({ alert: { reason: 'unknown' } })
    expect(await server.select('SELECT alert FROM reports')).toMatchObject(reports)
    expect(await server.listStuck()).toHaveLength(stuckRows)
    await server.repairAll()
    await phone.expectBilledOnce(tab)
  })

  describe('a trip that a sign-out has stranded', () => {
    async function reportAsBen() {
      const phone = setUpPhone(createServe())
      await phone.strandTrip()
      const bensTab = await phone.launch('ben', { afterDays: 2 })
      const [row = {}] = await server.listStuck()
      expect(row).toMatchObject({ reported_by: toScope('ben'), alert: { scope: toScope('ada') } })
      expect(await server.listTrips(), 'nothing is booked automatically').toEqual([])
      await bensTab.signOut()
      return { phone, bensTab, row }
    }

    test('leaves nothing to do if its user returns first', { tags: 'full' }, async () => {
      const { phone, row } = await reportAsBen()

      const tab = await phone.launch('ada')
      await phone.expectBilledOnce(tab)

      await server.repairTrip(row, {})
      await phone.expectBilledOnce(tab)
    })

    test('is booked by support if its user never returns', async () => {
      const { phone } = await reportAsBen()
      await server.repairAll()

      await phone.expectBilledOnce(await phone.launch('ben', { afterDays: 35 }))
    })

    test('gets its receipt if its user returns after the key has expired', { tags: 'full' }, async () => {
      const { phone } = await reportAsBen()
      await server.repairAll()

      await phone.expectBilledOnce(await phone.launch('ada', { afterDays: 35 }))
      expect(phone.booked.size).toBe(1)
    })
  })

  test.each(casesOfRun([500, 404]))(
    'a lasting %i is fixed after support has booked the trip',
    { tags: 'full' },
    async (status) => {
      const phone = setUpPhone(createServe())
      phone.onWrite = () => new Response('No.', { status })
      const first = await phone.launch()
      await first.drive()
      first.kill()

      const second = await phone.launch('ada', { afterDays: 1 })
      expect(second.labels).toEqual([SAVED])
      await server.repairAll({ quantity: '11' })
      second.kill()

      phone.onWrite = phone.serve
      const tab = await phone.launch()
      await advanceTime(HOUR_MS)
      await phone.expectBilledOnce(tab, [{ ...TRIP, km: 11 }])
      expect(phone.booked.size).toBe(1)
    },
  )

  test('support corrects a trip whose own body causes a 500', { tags: 'full' }, async () => {
    const phone = setUpPhone(createServe())
    const first = await phone.launch()
    // PostgreSQL rejects this character.
    await first.drive('cus_\0')
    first.kill()

    const tab = await phone.launch('ada', { afterDays: 1 })
    await server.repairAll(FIX)
    await advanceTime(2 * HOUR_MS)

    await phone.expectBilledOnce(tab)
  })
})

describe('the search, after a trip has outlasted its key window', { tags: 'full' }, () => {
  // With the guide's 30 days, the last attempt is usually too old for a search to release the trip.
  const edit = (code: string): string => code.replace('30 * 86_400_000', '86_400_000')
  const BEFORE = { ...TRIP, km: 5 }
  const AFTER = { ...TRIP, km: 20 }

  /** Ada's second trip gets a 503, and she signs out. */
  async function loseTrip() {
    const phone = setUpPhone()
    const tab = await phone.launch('ada', { edit })
    await tab.drive('cus_1', BEFORE.km)
    phone.onWrite = () => new Response(null, { status: 503 })
    await tab.drive()
    await tab.signOut()

    const onWrite = vi.fn(phone.serve)
    phone.onWrite = onWrite
    async function returnAsAda(afterDays: number) {
      const next = await phone.launch('ada', { afterDays, edit })
      await next.drive('cus_1', AFTER.km)
      await advanceTime(2 * HOUR_MS)
      return next
    }
    return { phone, onWrite, returnAsAda }
  }

  test('resends it after the next trip, if it could not be reported', async () => {
    const { phone, returnAsAda } = await loseTrip()
    phone.onReport = failToFetch

    await phone.expectBilledOnce(await returnAsAda(2), [BEFORE, TRIP, AFTER])
    expect(phone.booked.size).toBe(3)
  })

  test.for(['before', 'after'])('does not resend a reported trip, which support books %s she returns', async (when) => {
    const { phone, onWrite, returnAsAda } = await loseTrip()
    await (await phone.launch('ben', { afterDays: 2, edit })).signOut()

    if (when === 'before') await server.repairAll({ quantity: '11' })
    const tab = await returnAsAda(1)
    await server.repairAll({ quantity: '11' })

    await phone.expectBilledOnce(tab, [BEFORE, { ...TRIP, km: 11 }, AFTER])
    expect(onWrite).toHaveBeenCalledOnce()
  })

  test("finds support's row, if the report's response was lost", async () => {
    const { phone, onWrite, returnAsAda } = await loseTrip()
    phone.onReport = (request) => server.serve(request).then(failToFetch)
    await (await phone.launch('ben', { afterDays: 2, edit })).signOut()
    await server.repairAll({ quantity: '11' })

    await phone.expectBilledOnce(await returnAsAda(1), [BEFORE, { ...TRIP, km: 11 }, AFTER])
    expect(onWrite).toHaveBeenCalledOnce()
    expect(phone.booked.size).toBe(3)
  })
})

describe('the report', { tags: 'full' }, () => {
  test.each(
    casesOfRun<[string, Respond]>([
      ['is lost', (request) => server.serve(request).then(failToFetch)],
      ['is a login page', () => new Response('<h1>Sign in</h1>')],
      ["is a gateway's JSON", () => Response.json({ ok: true })],
    ]),
  )('is posted again if its response %s', async (_, respond) => {
    const phone = setUpPhone()
    phone.onReport = respond
    const tab = await phone.launch()
    await tab.drive('cus_unknown')
    await advanceTime(HOUR_MS)
    expect(tab.labels).toEqual([STUCK])

    phone.onReport = phone.serve
    await advanceTime(HOUR_MS)

    expect(await server.listStuck()).toHaveLength(1)
    await server.repairAll(FIX)
    await phone.expectBilledOnce(tab)
  })

  test('that gets a 413 does not block the next, and its error reaches no tracker', async () => {
    const phone = setUpPhone()
    phone.onReport = async (request) => {
      const isLarge = (await request.clone().text()).includes('999.000')
      return isLarge ? new Response('cus_unknown is too large', { status: 413 }) : await phone.serve(request)
    }
    const tab = await phone.launch()
    await tab.drive('cus_unknown', 999)
    await tab.drive('cus_unknown')

    await advanceTime(HOUR_MS)

    expect(await server.listStuck()).toMatchObject([{ body: { quantity: '12.000' } }])
    expect(tab.labels).toEqual([STUCK])
    expect(phone.notified.join()).not.toContain('cus_')
  })

  test('is one row if two tabs post it', async () => {
    const phone = setUpPhone()
    await phone.strandTrip()
    vi.setSystemTime(Date.now() + 2 * DAY_MS)
    phone.onReport = vi.fn(phone.serve)

    const [tab] = await Promise.all([phone.launch('ben'), phone.launch('ben')])

    expect(phone.onReport).toHaveBeenCalledTimes(2)
    expect(await server.listStuck()).toHaveLength(1)
    await server.repairAll()
    await phone.expectBilledOnce(tab)
  })

  test("of a stranger does not replace the user's own", async () => {
    const phone = setUpPhone()
    const tab = await phone.launch()
    const { id } = await tab.drive('cus_unknown')
    await advanceTime(HOUR_MS)

    const body = JSON.stringify({ quantity: '999', metadata: { trip: id } })
    await createPostJson(toFetch(phone.serve), { token: 'eve' })('/v1/reports', {
      alert: { scope: toScope('ada') },
      body,
    })

    expect(await server.select("SELECT reported_by, body->>'quantity' AS km FROM stuck ORDER BY km")).toEqual([
      { reported_by: toScope('ada'), km: '12.000' },
      { reported_by: toScope('eve'), km: '999' },
    ])
  })

  test('leaves out no_credits, whose label promises no booking', async () => {
    const phone = setUpPhone()
    phone.onWrite = () => Response.json({ error: { code: 'no_credits' } }, { status: 402 })
    phone.onReport = vi.fn(phone.serve)
    const tab = await phone.launch()

    await tab.billing.consumeCredits({ amount: 5 }, { operationId: 'export:1', background: true })
    await advanceTime(HOUR_MS)

    expect(tab.labels).toEqual(['Open this to see what to do'])
    expect(phone.notified).toEqual([expect.stringContaining('no_credits')])
    expect(phone.onReport).not.toHaveBeenCalled()
  })

  test('leaves out a rejection that its caller has seen', async () => {
    const phone = setUpPhone()
    phone.onWrite = () => Response.json({ error: { code: 'over_quota' } }, { status: 402 })
    phone.onReport = vi.fn(phone.serve)
    const tab = await phone.launch()

    const usage = { meter: 'km', quantity: 12, customer: 'cus_1', metadata: { trip: 't1' } }
    const [outcome] = await Promise.all([tab.billing.recordUsage(usage, { operationId: 't1' }), advanceTime(HOUR_MS)])

    expect(outcome.status).toBe('rejected')
    expect(tab.labels).toEqual([])
    expect(phone.onReport).not.toHaveBeenCalled()
  })
})

describe('the server', () => {
  test('books nothing without its index, for the phone or for support', { tags: 'full' }, async () => {
    const phone = setUpPhone()
    await server.select('ALTER TABLE trips DROP CONSTRAINT trips_account_trip_key')
    await phone.strandTrip()
    await phone.launch('ada', { afterDays: 2 })

    await expect(server.repairAll()).rejects.toThrow('no unique or exclusion constraint')

    expect(await server.listTrips()).toEqual([])
  })

  test(
    "books a trip's ID once for the users of one account, and again for another account",
    { tags: 'full' },
    async () => {
      const phone = setUpPhone()
      const trip = { id: 'trip-1', customer: 'cus_1', startedAt: Date.now() }

      for (const [km, user] of ['ada', 'ben', 'eve'].entries()) {
        const tab = await phone.launch(user)
        await tab.endTrip(trip, km + 1)
        await advanceTime(MINUTE_MS)
        await tab.signOut()
      }

      expect(await server.listTrips()).toMatchObject([
        { account: 'org_3', km: 1 },
        { account: 'org_9', km: 3 },
      ])
    },
  )

  test.each(['/v1/usage', '/v1/reports'])('needs a sign-in at %s', async (path) => {
    expect((await server.serve(new Request(`https://api.example.com${path}`, { method: 'POST' }))).status).toBe(401)
  })

  test('passes checkServer', { tags: 'full' }, async () => {
    vi.useRealTimers()
    const api = await runBlock<{ baseUrl: string }>(GUIDE, 'const api', billonce, 'api')
    const occurredAt = new Date()
    const record = (quantity: number) => (billing: BillingClient, options: { operationId: string }) =>
      billing.recordUsage(
        { meter: 'km', quantity, ...FIX, occurredAt, metadata: { trip: options.operationId } },
        options,
      )

    const { advice } = await checkServer({
      client: {
        ...api,
        scope: toScope('ada'),
        credentials: { authorization: 'Bearer ada' },
        fetch: toFetch(server.serve),
      },
      write: record(1),
      changedWrite: record(2),
      countEffects: async () => (await server.listTrips()).length,
    })

    expect(advice).toEqual([])
  })
})

describe('a trip that an earlier app has queued without its ID', { tags: 'full' }, () => {
  const oldApp = { edit: (code: string) => code.replace(', metadata: { trip: id }', '') }

  test('keeps its alert, and is never offered to support, without the upgrade step', async () => {
    const phone = setUpPhone()
    await phone.strandTrip(oldApp)

    await phone.launch('ben', { afterDays: 2 })

    expect(await server.listStuck()).toEqual([])
    expect(await admin.findAlerts(phone.journal)).toHaveLength(1)
  })

  test('makes the new endTrip throw, and stays queued', async () => {
    const phone = setUpPhone()
    Object.assign(navigator, { onLine: false })
    const old = await phone.launch('ada', oldApp)
    const trip = await old.drive()
    old.kill()
    const tab = await phone.launch()

    await expect(tab.endTrip(trip, 12)).rejects.toBeInstanceOf(billonce.OperationConflictError)

    expect(tab.labels).toEqual([SAVED])
  })

  const findStep = (language: string, marker: string): string =>
    blocksOf(readFile('docs/upgrading.md'), language).find(({ code }) => code.includes(marker))?.code ?? ''

  function startUpgradedServer(): Promise<TripsServer> {
    const [inUsageRoute, inReportsRoute] = findStep('js', 'usage.metadata').split('\n')
    return startTripsServer((code) =>
      code
        .replace('const receipt =', `const usage = await c.req.json()\n${inUsageRoute}\n$&`)
        .replace('getAccount(scope), await c.req.json()', 'getAccount(scope), usage')
        .replace('JSON.parse(body)', `$&\n${inReportsRoute}`),
    )
  }

  test('is not billed again with the upgrade step, if the old server has booked it', async () => {
    await using upgraded = await startUpgradedServer()
    await upgraded.select('ALTER TABLE trips DROP trip CASCADE, ADD request_key text NOT NULL')
    const phone = setUpPhone(upgraded.serve)
    await phone.strandTrip(oldApp)
    const [{ key } = { key: '' }] = (await phone.journal.list({}, 1)).entries
    await upgraded.select(`INSERT INTO trips VALUES (DEFAULT, 'org_3', 'cus_1', 12, now(), '${key}')`)

    await upgraded.select(findStep('sql', 'ADD trip'))
    const tab = await phone.launch('ada', { afterDays: 2 })
    await tab.drive('cus_1', 13)

    expect(await upgraded.listTrips()).toEqual([TRIP, { ...TRIP, km: 13 }])
    expect(tab.labels).toEqual([])
  })

  test('is billed once with the upgrade step, if its user returns after the repair', async () => {
    await using upgraded = await startUpgradedServer()
    const phone = setUpPhone(upgraded.serve)
    await phone.strandTrip(oldApp)
    await (await phone.launch('ben', { afterDays: 2 })).signOut()

    await upgraded.repairAll()
    expect(await upgraded.listTrips()).toEqual([TRIP])
    const tab = await phone.launch('ada', { afterDays: 35 })

    expect(await upgraded.listTrips()).toEqual([TRIP])
    expect(tab.labels).toEqual([])
    expect(phone.booked.size).toBe(1)
  })
})
