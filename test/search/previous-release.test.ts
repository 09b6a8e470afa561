// @module-tag full
/** During a deploy, 0.25.0 shares the journal with workers that have a search. */
import { reconcile } from 'billonce/admin'
import { describe, expect, test } from 'vitest'
import { HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { hasReleases } from '../support/releases.ts'
import { virtualTime } from '../support/world.ts'
import { skipTime } from './clock.ts'
import { COUNTED, PAID, UNBILLED, UNKNOWN } from './ends.ts'
import { runInOldRelease } from './old-release.ts'
import { BAD_CARD, ID, openShop } from './shop.ts'
import type { Shop } from './shop.ts'

virtualTime()

function resumeInOld(shop: Shop, maxAttempts?: number) {
  return runInOldRelease(shop, (billing) => billing.resume(), maxAttempts)
}

/** Stores the proof in a process that leaves the next step to the old release. */
async function search(shop: Shop): Promise<void> {
  await shop.sell()
  await shop.runElsewhere((billing) => reconcile(billing), { invoices: undefined, onSettled: undefined })
}

describe.skipIf(!hasReleases())('0.25.0', () => {
  test.for([
    ['invoice', PAID],
    ['usage', COUNTED],
  ] as const)('sends a cleared %s under its key', async ([write, end]) => {
    const shop = await openShop({ write })
    await shop.lose()
    await shop.dropAttempts()
    await shop.endOutage()
    await search(shop)

    const summary = await resumeInOld(shop)

    expect(summary).toMatchObject({ total: 1, succeeded: 1, unreadable: 0 })
    await shop.expectEnd(end)
    expect(new Set(shop.api.listKeys(ID)).size).toBe(1)
  })

  test('charges the new price of a cleared invoice', async () => {
    const shop = await openShop()
    await shop.lose()
    shop.update({ amount: 4000 })
    await shop.endOutage(10 * MINUTE_MS)
    await search(shop)

    await resumeInOld(shop)
    await resumeInOld(shop)

    await shop.expectEnd({ billed: ['old 4000'], calls: ['paid'] })
  })

  test('raises an alert for the new card after a cut-off decline', async () => {
    const shop = await openShop()
    await shop.cutOff(BAD_CARD)
    shop.update({ paymentMethod: 'new' })
    await shop.endOutage(10 * MINUTE_MS)
    await search(shop)

    await resumeInOld(shop)
    await resumeInOld(shop)

    await shop.expectEnd({ alerts: ['rejected superseded'] })
  })

  test('reads a charge that a proof has rejected', async () => {
    const shop = await openShop({ write: 'charge' })
    await shop.loseAndRecover()

    const outcome = await runInOldRelease(shop, (billing) => billing.find({ kind: 'charge', operationId: ID }))

    expect(outcome).toMatchObject({ status: 'rejected' })
  })

  test('leaves a write alone that waits for its proof', async () => {
    const shop = await openShop()
    await shop.lose()
    await shop.endOutage()
    await shop.sell()

    expect(await resumeInOld(shop)).toMatchObject({ total: 0, unreadable: 0, needEvidence: { unknown: 1 } })
    await shop.expectEnd(UNKNOWN)

    await shop.work()
    await shop.expectEnd(PAID)
  })

  test('keeps the note of `cancel` through its own attempts', async () => {
    const shop = await openShop({ write: 'usage' })
    await shop.lose()
    await shop.failToCancel()
    await resumeInOld(shop)
    expect((await shop.getEntry()).attemptsBegun).toBeGreaterThan(2)

    await shop.recover()

    await shop.expectEnd(UNBILLED)
  })

  test('stops a write so that it is rejected instead of sent', async () => {
    const shop = await openShop()
    await shop.lose()
    await skipTime(30 * HOUR_MS)
    await resumeInOld(shop)

    await shop.recover()

    await shop.expectEnd(UNBILLED)
  })

  test('may have dropped a 500, so the flag from before its attempts no longer counts', async () => {
    const shop = await openShop()
    await shop.lose()
    await shop.dropAttempts()
    shop.api.down = undefined
    shop.api.faults = [{ status: 500, arrives: true, freesKey: true, rollsBack: true, startsOutage: true }]
    await resumeInOld(shop, 40)
    expect((await shop.getEntry()).attempts.map(({ status }) => status)).not.toContain(500)
    await shop.dropAttempts()

    await shop.recover()

    await shop.expectEnd({ billed: ['old 5000'], ...UNKNOWN })
  })
})
