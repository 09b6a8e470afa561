/** The previous release reads what alerts and pruning add to an entry. */
// @module-tag long
import { acknowledgeAlert, findAlerts, prune } from 'billonce/admin'
import type { EntryAlert } from 'billonce/admin'
import { beforeAll, describe, expect, test } from 'vitest'
import { ID, openAdminClient, runJob, saveCard, VISA } from '../addons/stripe/guarantees/actions.ts'
import { chairs, entryOf, openShop } from '../addons/stripe/shop.ts'
import type { Shop } from '../addons/stripe/shop.ts'
import { loadPayments } from '../addons/stripe/simulation/releases.ts'
import type { CreatePayments } from '../addons/stripe/simulation/releases.ts'
import { hasReleases, PREVIOUS_RELEASE } from '../support/releases.ts'
import { advanceTime, settled, virtualTime } from '../support/world.ts'

virtualTime()

describe.runIf(hasReleases())('the previous release', { tags: ['long'] }, () => {
  let release: CreatePayments
  beforeAll(async () => {
    release = await loadPayments(PREVIOUS_RELEASE)
  })

  /** Repeats the charge, and lets the release work in the background for a while. */
  const chargeWithRelease = async (shop: Shop): Promise<unknown> => {
    const payments = release({
      scope: 'shop/test',
      secretKey: 'sk_test_1',
      returnUrl: 'https://shop.example/thanks',
      journal: shop.journal,
      fetch: shop.stripe.fetch,
      order: (id) => shop.orders.get(id),
      onPaid: (id) => void shop.told.push(id),
    })
    const answer = await settled(
      payments.charge(ID, { ...chairs, customer: 'cus_1', paymentMethod: saveCard(shop, VISA) }),
    )
    payments.start()
    await advanceTime(600_000)
    await payments.close()
    return answer
  }

  test('runs onPaid for an order whose alert was acknowledged', async () => {
    const shop = openShop()
    await runJob(shop, saveCard(shop, VISA), shop.newBackend({ onPaid: () => Promise.reject(new Error('A bug.')) }))
    await advanceTime(3_600_000)
    const [alert] = await findAlerts(shop.journal)
    await acknowledgeAlert(shop.journal, alert as EntryAlert, { by: 'Ada', why: 'shipped by hand' })
    expect(await chargeWithRelease(shop)).toMatchObject({ status: 'paid' })
    expect(shop.told).toEqual([ID])
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('reports a pruned order that kept its amount as paid', async () => {
    const shop = openShop()
    await runJob(shop, saveCard(shop, VISA))
    await prune(openAdminClient(shop), { bodiesAfterMs: 0 })
    expect(JSON.stringify((await entryOf(shop))?.expected)).toContain('5000')
    expect(await chargeWithRelease(shop)).toMatchObject({ status: 'paid' })
    expect(shop.told).toEqual([ID])
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })
})
