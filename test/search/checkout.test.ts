/** `checkoutRoutes` at an API with a search. */
import { describe, expect, test } from 'vitest'
import { HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { virtualTime } from '../support/world.ts'
import { CUT_OFF } from './api.ts'
import { clickPay, pollStatus } from './checkout-page.ts'
import { skipTime } from './clock.ts'
import { UNKNOWN } from './ends.ts'
import { ID, Shop } from './shop.ts'

virtualTime()

describe.each([
  ['with start()', 'start()'],
  ["with only the page's requests", 'resume()'],
] as const)('%s', (_name, driver) => {
  /** Her first click meets an outage. No cron job runs, and her page polls once when the API is back. */
  async function clickInOutage(what: 'lost' | 'cut off', hours: number): Promise<Shop> {
    const shop = new Shop({ driver })
    await clickPay(shop, 'card', 'earlier')
    await skipTime(MINUTE_MS)

    if (what === 'lost') shop.api.down = 503
    else shop.api.faults = [CUT_OFF]
    await clickPay(shop, 'first')
    await skipTime(hours * HOUR_MS)
    shop.api.down = undefined
    await pollStatus(shop)
    return shop
  }

  async function letAnotherPay(shop: Shop): Promise<void> {
    await skipTime(5 * MINUTE_MS)
    await clickPay(shop, 'card', 'later')
    await (driver === 'start()' ? shop.work() : skipTime(MINUTE_MS))
  }

  test.for([2, 30])('after %i hours, a lost try is not resent, and its order is unlocked', async (hours) => {
    const shop = await clickInOutage('lost', hours)
    const { length } = shop.api.listKeys(ID)

    await letAnotherPay(shop)
    expect((await shop.getEntry()).state).toBe(driver === 'start()' ? 'rejected' : 'unknown')
    expect(await pollStatus(shop)).toMatchObject({ status: 'failed', code: 'not-paid' })
    expect(shop.api.listKeys(ID)).toHaveLength(length)

    expect(await clickPay(shop, 'second')).toMatchObject({ status: 'succeeded' })
    await shop.expectEnd({ billed: ['second 5000'] })
  })

  test("her click pays with its own card if it is the first request after another customer's", async () => {
    const shop = await clickInOutage('lost', 2)
    await letAnotherPay(shop)

    expect(await clickPay(shop, 'second')).toMatchObject({ status: 'succeeded' })
    await shop.expectEnd({ billed: ['second 5000'] })
  })

  test('without a control, a lost try keeps its order locked after its key has expired', async () => {
    const shop = await clickInOutage('lost', 30)

    for (let click = 0; click < 4; click += 1) {
      await skipTime(HOUR_MS)
      expect(await clickPay(shop, 'second')).toMatchObject({ error: { code: 'checking' } })
    }

    await shop.expectEnd(UNKNOWN)
  })

  test.for([2, 30])('after %i hours, a cut-off try is paid once, although she clicks again', async (hours) => {
    const shop = await clickInOutage('cut off', hours)
    await letAnotherPay(shop)

    await clickPay(shop, 'second')

    expect(await pollStatus(shop)).toMatchObject({ status: 'succeeded' })
    await shop.expectEnd({ billed: ['first 5000'] })
  })
})

test.for([2, 30])(
  'without start(), her first request %i hours after a lost try pays with the new card',
  async (hours) => {
    const shop = new Shop()
    await clickPay(shop, 'card', 'earlier')
    await skipTime(MINUTE_MS)
    shop.api.down = 503
    await clickPay(shop, 'first')
    await skipTime(hours * HOUR_MS)
    shop.api.down = undefined
    await clickPay(shop, 'card', 'later')
    await skipTime(MINUTE_MS)

    expect(await clickPay(shop, 'second')).toMatchObject({ status: 'succeeded' })
    await shop.expectEnd({ billed: ['second 5000'] })
  },
)
