/** Without `onSettled`, only the caller hands over the goods. A success that it does not get raises an alert. */
import type { BillingClient, BillingClientOptions } from 'billonce'
import { acknowledgeAlert, findAlerts, reconcile, recordEvidence } from 'billonce/admin'
import type { EntryAlert } from 'billonce/admin'
import { loseResponse, stall, status } from 'billonce/testing'
import type { Fault } from 'billonce/testing'
import { afterEach, describe, expect, test, vi } from 'vitest'
import { advanceTime, coffee, listAllEntries, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()
afterEach(() => void vi.unstubAllGlobals())

const order = { operationId: 'order-1' }
const CALLS = {
  charge: (billing: BillingClient, more = {}) => billing.charge(coffee, { ...order, ...more }),
  credits: (billing: BillingClient, more = {}) => billing.consumeCredits({ amount: 5 }, { ...order, ...more }),
}
const NO_HANDLER = { reason: 'callback-due', detail: 'no-handler' }

function openShop(faults: Fault[] = [status(503)], client: Partial<BillingClientOptions> = {}) {
  const world = setUp({ fakeApi: { faults }, client })
  return {
    ...world,
    recover: async (billing = world.billing) => {
      world.fakeApi.faults.clear()
      await advanceTime(60_000)
      await settled(billing.resume())
      expect(await listAllEntries(billing)).toMatchObject([{ state: 'succeeded' }])
      expect(world.fakeApi.ledger.effects).toHaveLength(1)
    },
    listAlerts: () => settled(findAlerts(world.journal, { olderThanMs: 0 })),
  }
}

describe.each(['charge', 'credits'] as const)('%s', (kind) => {
  const call = CALLS[kind]

  test('alerts after an outage, until a repeated call returns the success', async () => {
    const { billing, listAlerts, recover } = openShop()
    await settled(call(billing))

    await recover()
    expect(await listAlerts()).toMatchObject([NO_HANDLER])

    expect((await settled(call(billing))).status).toBe('succeeded')
    expect(await listAlerts()).toEqual([])
  })

  test('alerts if the process has died during the call, until a person acknowledges it', async () => {
    const { anotherClient, billing, journal, listAlerts, recover } = openShop([stall()])
    void call(billing)
    await advanceTime(1000)
    await billing.close({ withinMs: 0 })

    await recover(anotherClient())
    const [alert] = await listAlerts()
    expect(alert).toMatchObject(NO_HANDLER)

    await acknowledgeAlert(journal, alert as EntryAlert, { by: 'Ada', why: 'shipped' })
    expect(await listAlerts()).toEqual([])
  })

  test('raises no alert if the call gets the success, and stores no note', async () => {
    const { billing, journal, listAlerts } = openShop([loseResponse({ request: 1 })])

    await settled(call(billing))

    expect(await listAlerts()).toEqual([])
    expect((await journal.list({}, 1)).entries[0]?.notes).toBeUndefined()
  })

  test.each([
    ['with a handler', { onSettled: { charge() {}, credits() {} } }, {}],
    ['for a queued write', {}, { background: true }],
  ])('raises no alert %s', async (_, client, options) => {
    const { billing, listAlerts, recover } = openShop(undefined, client)
    await settled(call(billing, options))
    await advanceTime(1000)

    await recover()

    expect(await listAlerts()).toEqual([])
  })
})

test('raises no alert on a device, whose server hands over the goods', async () => {
  vi.stubGlobal('location', new URL('https://app.test/'))
  const { billing, listAlerts, recover } = openShop()
  await settled(CALLS.charge(billing))

  await recover()

  expect(await listAlerts()).toEqual([])
})

test("alerts after a look-up, but not after the application's own webhook", async () => {
  const receipt = { id: 'ch_1', status: 'succeeded' }
  const [lookedUp, notified] = [openShop(), openShop()]
  for (const { billing } of [lookedUp, notified]) await settled(CALLS.charge(billing))
  await advanceTime(86_400_000)
  await settled(lookedUp.billing.resume())

  await settled(reconcile(lookedUp.billing, async () => ({ found: 'applied', receipt })))
  await settled(
    recordEvidence(notified.billing, { kind: 'charge', ...order }, { source: 'webhook', found: 'applied', receipt }),
  )

  expect(await lookedUp.listAlerts()).toMatchObject([NO_HANDLER])
  expect(await notified.listAlerts()).toEqual([])
})

test('raises no alert for a payment that the caller knows to be in progress', async () => {
  const { billing, listAlerts } = openShop([status(200, { body: { id: 'ch_1', status: 'processing' } })])
  await settled(CALLS.charge(billing))

  await settled(reconcile(billing, async () => ({ found: 'applied', receipt: { id: 'ch_1', status: 'succeeded' } })))

  expect(await listAlerts()).toEqual([])
})

test('a handler that a later deploy adds does not run for a late success from before', async () => {
  const { anotherClient, billing, recover } = openShop()
  await settled(CALLS.charge(billing))
  await recover()
  const charge = vi.fn<() => void>()

  await settled(anotherClient({ onSettled: { charge } }).resume())

  expect(charge).not.toHaveBeenCalled()
})
