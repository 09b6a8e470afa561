/** A phone hands its stuck spends of credits to support, with the app of docs/guides/mobile/offline-apps.md. */
import { jsonWrite } from 'billonce'
import { findAlerts } from 'billonce/admin'
import { createOperationStore, describeOperationState } from 'billonce/browser'
import { afterAll, beforeAll, beforeEach, describe, expect, test, vi } from 'vitest'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { advanceTime, failToFetch } from './phone-time.ts'
import type { Respond } from './phone-time.ts'
import { createPhone, loseFirstResponse, stubBrowser, withStoredKeys } from './phone.ts'
import { runBlock } from './run-block.ts'
import { PRICE, startLedgerServer, startSpendsServer } from './spends-server.ts'
import type { SpendsServer } from './spends-server.ts'
import { startTripsServer, toScope } from './trips-server.ts'

const JOB = 'export:7'
const SPEND = { amount: PRICE, metadata: { job: JOB } }
const OPEN_THIS = 'Open this to see what to do'
const DONE = { message: 'Done.', canClick: false }
const TOP_UP = { message: 'Top up, then try again.', canClick: true }

type Phone = ReturnType<typeof createPhone>
type Tab = Awaited<ReturnType<Phone['launch']>>

let server: SpendsServer

beforeAll(async () => {
  server = await startSpendsServer()
})
afterAll(() => server[Symbol.asyncDispose]())
stubBrowser()
beforeEach(() => server.reset())

/** Shows the guide's button, with the job's record as the server has it now. */
async function openJob({ billing }: Tab, isPaid?: boolean) {
  const job = { id: '7', isPaid: isPaid ?? (await server.isPaid()) }
  const button = { disabled: false, onclick() {} }
  const output = { textContent: '' }
  // The button of a killed tab logs that its journal does not respond.
  const console = { error() {} }
  const scope = { billing, job, button, output, console, createOperationStore, describeOperationState }
  await runBlock('docs/guides/mobile/credits.md', 'button.onclick', scope, 'undefined', (code) =>
    code.replace('amount: 5', `amount: ${PRICE}`),
  )
  await advanceTime(1000)

  return {
    read: () => ({ message: output.textContent, canClick: !button.disabled }),
    async click() {
      button.onclick()
      await advanceTime(MINUTE_MS)
    },
  }
}

/** Ada acts without a network, and signs out. By default, she clicks the button. */
async function strand(phone: Phone, act = async (tab: Tab): Promise<unknown> => (await openJob(tab)).click()) {
  const tab = await phone.launch('ada')
  Object.assign(navigator, { onLine: false })
  await act(tab)
  await tab.signOut()
  Object.assign(navigator, { onLine: true })
}

/** Ada clicks, every request meets `onWrite`, and her tab is killed. */
async function clickAndLeave(phone: Phone, onWrite: Respond) {
  phone.onWrite = onWrite
  const tab = await phone.launch('ada')
  await (await openJob(tab)).click()
  tab.kill()
  phone.onWrite = phone.serve
}

async function visitAsBen(phone: Phone, afterDays = 2) {
  await (await phone.launch('ben', { afterDays })).signOut()
}

async function repairAll() {
  for (const row of await server.listStuck()) await server.repair(row)
}

const listAlerts = async ({ journal }: Phone) => (await findAlerts(journal)).map(({ reason }) => reason)

async function expectBilledOnce(phone: Phone, tab: Tab) {
  expect(await server.getBalance(), 'the balance').toBe(PRICE)
  expect(tab.labels, "the phone's list").toEqual([])
  expect(await server.listStuck(), "support's list").toEqual([])
  expect(await listAlerts(phone), 'the alerts').toEqual([])
}

describe('with enough credits', () => {
  // A second payment must be possible, or no test could see one.
  beforeEach(() => server.topUp(2 * PRICE))

  test('support books an offline spend whose user never returns', async () => {
    const phone = createPhone(server.serve)
    await strand(phone)

    const tab = await phone.launch('ben', { afterDays: 2 })
    expect(await server.listStuck()).toMatchObject([
      { job: JOB, body: SPEND, reported_by: toScope('ben'), alert: { scope: toScope('ada') } },
    ])
    expect(await server.getBalance(), 'nothing is booked automatically').toBe(2 * PRICE)
    await repairAll()

    await expectBilledOnce(phone, tab)
  })

  test('support bills nothing more if the user returns first', { tags: 'full' }, async () => {
    const phone = createPhone(server.serve)
    await strand(phone)
    await visitAsBen(phone)
    const [row = {}] = await server.listStuck()

    const tab = await phone.launch('ada')
    await expectBilledOnce(phone, tab)
    await server.repair(row)

    await expectBilledOnce(phone, tab)
  })

  test.for([1, 35])('the phone gets its receipt %i days after the repair', { tags: 'full' }, async (afterDays) => {
    const phone = createPhone(withStoredKeys(server.serve))
    await strand(phone)
    await visitAsBen(phone)
    await repairAll()

    const tab = await phone.launch('ada', { afterDays })
    const job = await openJob(tab, false)
    expect(job.read(), 'even with an old record of the job').toEqual(DONE)
    await job.click()

    await expectBilledOnce(phone, tab)
  })

  test.for([
    ['billed', (request: Request) => server.serve(request).then(failToFetch), 0],
    ['not billed', failToFetch, 1],
  ] as const)('a spend that is still being retried, and was %s', { tags: 'full' }, async ([, onWrite, stuckRows]) => {
    const phone = createPhone(server.serve)
    await clickAndLeave(phone, onWrite)

    await visitAsBen(phone)
    expect(await listAlerts(phone)).toEqual([])
    expect(await server.listStuck()).toHaveLength(stuckRows)
    await repairAll()
    const tab = await phone.launch('ada')

    expect((await openJob(tab, false)).read()).toEqual(DONE)
    await expectBilledOnce(phone, tab)
  })

  test.for(['before', 'after'])('support books a spend %s its key has expired', { tags: 'full' }, async (when) => {
    const phone = createPhone(server.serve)
    await clickAndLeave(phone, failToFetch)
    if (when === 'before') {
      await visitAsBen(phone)
      await repairAll()
    }

    phone.onReport = failToFetch
    const tab = await phone.launch('ada', { afterDays: 35 })
    expect(await listAlerts(phone)).toEqual(['unknown'])
    phone.onReport = phone.serve
    await advanceTime(HOUR_MS)
    const unpaid = await openJob(tab, false)
    expect(unpaid.read()).toEqual({ message: expect.stringContaining('contact us'), canClick: false })
    await repairAll()

    const job = await openJob(tab)
    expect(job.read()).toEqual(DONE)
    await job.click()
    await expectBilledOnce(phone, tab)
  })

  test('an old server takes no report, and gets it after its deploy', { tags: 'full' }, async () => {
    await using old = await startTripsServer()
    const phone = createPhone(old.serve)
    await strand(phone)

    const tab = await phone.launch('ben', { afterDays: 2 })
    expect(await old.listStuck()).toEqual([])
    expect(await listAlerts(phone)).toEqual(['undelivered'])
    phone.onReport = server.serve
    await advanceTime(HOUR_MS)
    await repairAll()

    await expectBilledOnce(phone, tab)
  })
})

describe('without enough credits', { tags: 'full' }, () => {
  async function expectToPayAfterTopUp(phone: Phone, tab: Tab) {
    await server.topUp(2 * PRICE)
    const job = await openJob(tab)
    expect(job.read().canClick).toBe(true)
    await job.click()

    expect(job.read()).toEqual(DONE)
    await expectBilledOnce(phone, tab)
  }

  test.for(['never reported', 'reported', 'tried by support'])(
    'a rejected spend that was %s keeps its row and alert',
    async (history) => {
      const phone = createPhone(withStoredKeys(server.serve))
      await strand(phone)
      if (history !== 'never reported') await visitAsBen(phone)
      if (history === 'tried by support') await repairAll()
      expect(await server.listStuck()).toHaveLength(history === 'reported' ? 1 : 0)

      phone.onReport = vi.fn(phone.serve)
      const tab = await phone.launch('ada')
      await advanceTime(2 * HOUR_MS)

      expect(phone.onReport).not.toHaveBeenCalled()
      expect(await server.listStuck()).toEqual([])
      expect(tab.labels).toEqual([OPEN_THIS])
      expect(await listAlerts(phone)).toEqual(['rejected'])
      expect((await openJob(tab)).read()).toEqual(TOP_UP)
      await expectToPayAfterTopUp(phone, tab)
    },
  )

  test('an unproven rejection is not reported, even after its key has expired', async () => {
    const phone = createPhone(server.serve)
    phone.onReport = vi.fn(phone.serve)
    await clickAndLeave(phone, loseFirstResponse(phone.serve))

    for (const [afterDays, alert] of [
      [2, 'undelivered'],
      [35, 'unknown'],
    ] as const) {
      const tab = await phone.launch('ada', { afterDays })
      await advanceTime(HOUR_MS)
      expect(tab.labels).toEqual([OPEN_THIS])
      expect(await listAlerts(phone)).toEqual([alert])
      tab.kill()
    }

    expect(phone.onReport).not.toHaveBeenCalled()
  })

  test('an unproven rejection after the report keeps its row', async () => {
    const phone = createPhone(server.serve)
    await clickAndLeave(phone, failToFetch)
    await visitAsBen(phone)
    expect(await server.listStuck()).toHaveLength(1)

    const tab = await phone.launch('ada')

    expect(tab.labels).toEqual([OPEN_THIS])
    expect(await server.listStuck()).toEqual([])
    await expectToPayAfterTopUp(phone, tab)
  })

  test('a click with tryAgain pays nothing if support has booked a report that crossed the rejection', async () => {
    const phone = createPhone(withStoredKeys(server.serve))
    await strand(phone)
    await visitAsBen(phone)
    const [row = {}] = await server.listStuck()
    const tab = await phone.launch('ada')
    const oldPage = await openJob(tab)
    await server.topUp(2 * PRICE)

    await server.repair(row)
    expect((await openJob(tab)).read()).toEqual(DONE)
    await oldPage.click()

    expect(await tab.billing.find({ kind: 'credits', operationId: JOB })).toMatchObject({ revision: 2 })
    expect(oldPage.read()).toEqual(DONE)
    await expectBilledOnce(phone, tab)
  })
})

describe('the report leaves out', { tags: 'full' }, () => {
  const options = { operationId: JOB, background: true }

  test.for<[string, (tab: Tab) => Promise<unknown>, string[], string[]]>([
    [
      'a canceled spend',
      async ({ billing }) => {
        await billing.consumeCredits(SPEND, options)
        await billing.cancel({ kind: 'credits', operationId: JOB })
      },
      [],
      [],
    ],
    [
      'an expired spend',
      ({ billing }) => billing.consumeCredits(SPEND, { ...options, sendBeforeMs: DAY_MS }),
      ['undelivered'],
      ['expired'],
    ],
    [
      'a charge',
      ({ billing }) => billing.charge({ amount: 500, currency: 'eur' }, { ...options, sendBeforeMs: 9 * DAY_MS }),
      ['undelivered'],
      ['unknown'],
    ],
    [
      'a refund',
      ({ billing }) => billing.write(jsonWrite({ kind: 'credits-refund', path: 'v1/credits/refund' }), {}, options),
      ['undelivered'],
      ['undelivered'],
    ],
  ])('%s', async ([, act, alertsWhileAway, alertsWhenBack]) => {
    const phone = createPhone(() => Response.json({ error: { code: 'invalid' } }, { status: 400 }))
    phone.onReport = vi.fn(server.serve)
    await strand(phone, act)

    await visitAsBen(phone)
    expect(await listAlerts(phone)).toEqual(alertsWhileAway)
    await phone.launch('ada')
    await advanceTime(HOUR_MS)

    expect(await listAlerts(phone)).toEqual(alertsWhenBack)
    expect(phone.onReport).not.toHaveBeenCalled()
  })
})

test('the ledger bills a job once, for support and for the phone', { tags: 'full' }, async () => {
  await using ledger = await startLedgerServer()
  await ledger.topUp(2 * PRICE)
  const phone = createPhone(ledger.serve)
  await strand(phone)
  await visitAsBen(phone)

  for (const row of await ledger.listStuck()) await ledger.repair(row)
  expect(await ledger.getBalance()).toBe(PRICE)
  const tab = await phone.launch('ada', { afterDays: 35 })

  expect((await openJob(tab, false)).read()).toEqual(DONE)
  expect(tab.labels).toEqual([])
  expect(await ledger.getBalance()).toBe(PRICE)
})
