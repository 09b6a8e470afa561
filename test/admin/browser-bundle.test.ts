/** `billonce/admin` as a page gets it, without the rules for the entries of `stripePayments`. */
import type * as admin from 'billonce/admin'
import { findAlerts } from 'billonce/admin'
import { expect, test } from 'vitest'
import { REFUNDS_ENDPOINT, REGISTRY_ENDPOINT } from '../../src/addons/stripe/entry.ts'
import { RENEWALS_ENDPOINT } from '../../src/addons/stripe/renewals/state.ts'
import * as inPage from '../../src/admin/stripe/rules-browser.ts'
import * as onServer from '../../src/admin/stripe/rules.ts'
import type { JournalEntry } from '../../src/core/model/entry/entry.ts'
import { THREE_D_SECURE } from '../addons/stripe/guarantees/actions.ts'
import { chairs, entryOf, openShop, order } from '../addons/stripe/shop.ts'
import { bundleForBrowser } from '../support/bundle.ts'
import { settled, setUp, virtualTime } from '../support/world.ts'

const { files } = await bundleForBrowser({ admin: 'src/admin/admin.ts' })
const page: typeof admin = await import(
  `data:text/javascript;base64,${Buffer.from(files.get('admin.js')!).toString('base64')}`
)

virtualTime()

async function storeRejectedUsage() {
  const { billing, journal } = setUp({
    client: { fetch: async () => Response.json({ error: { code: 'no-such-meter' } }, { status: 422 }) },
  })
  await settled(
    billing.recordUsage({ customer: 'cus_1', meter: 'km', quantity: 3 }, { operationId: 'trip-1', background: true }),
  )
  await settled(billing.resume())
  const { entries } = await journal.list({}, 1)
  return { journal, entry: entries[0]! }
}

async function storeOrder() {
  const shop = openShop()
  await settled(shop.newPage().charge({ ...chairs, paymentMethod: THREE_D_SECURE }, order))
  return { journal: shop.journal, entry: (await entryOf(shop))! }
}

test('has the same exports as on a server', () => {
  expect(Object.keys(inPage).toSorted()).toEqual(Object.keys(onServer).toSorted())
})

test('finds and acknowledges the same alert as on a server', async () => {
  const { journal } = await storeRejectedUsage()

  const alerts = await settled(page.findAlerts(journal))
  expect(alerts).toMatchObject([{ reason: 'rejected', operationId: 'trip-1' }])
  expect(alerts).toEqual(await settled(findAlerts(journal)))

  await settled(page.acknowledgeAlert(journal, alerts[0] as admin.EntryAlert, { by: 'app', why: 'handed over' }))
  expect(await settled(findAlerts(journal))).toEqual([])
})

test.each(Object.entries(inPage))('%s treats a write as on a server', async (name, rule) => {
  const { entry } = await storeRejectedUsage()
  const withProxy: JournalEntry = { ...entry, endpoint: 'stripe-proxy' }

  expect(rule(withProxy)).toEqual(Reflect.get(onServer, name)(withProxy, {}))
})

test.each(Object.entries(inPage))('%s throws for every entry of Stripe', async (_, rule) => {
  const { entry } = await storeOrder()
  const others = [REFUNDS_ENDPOINT, REGISTRY_ENDPOINT, RENEWALS_ENDPOINT].map((endpoint) => ({
    ...entry,
    kind: 'other',
    endpoint,
  }))

  for (const one of [entry, ...others]) expect(() => rule(one)).toThrow('export condition')
})

test("names the export conditions instead of misreading a server's orders", async () => {
  const { journal } = await storeOrder()

  await expect(settled(page.findAlerts(journal))).rejects.toThrow('export condition node, workerd or edge-light')
})
