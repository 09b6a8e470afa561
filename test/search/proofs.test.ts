/** For which writes a proof counts, and which of them are sent again. */
import { NotCancelableError } from 'billonce'
import { reconcile, recordEvidence } from 'billonce/admin'
import { describe, expect, test } from 'vitest'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { casesOfRun } from '../support/length.ts'
import { virtualTime } from '../support/world.ts'
import { searchExactly } from './api.ts'
import type { Fault } from './api.ts'
import { skipTime } from './clock.ts'
import { describeApi, WITHOUT_SEARCH } from './dialect.ts'
import { COUNTED, PAID, UNBILLED, UNKNOWN } from './ends.ts'
import { BAD_CARD, ID, openShop } from './shop.ts'
import type { Shop } from './shop.ts'

virtualTime()

const INVALID: Fault = { status: 400, json: { error: { code: 'invalid_request' } } }

/** Loses the write, and stores the proof without sending it. */
async function clear(shop: Shop): Promise<void> {
  await shop.lose()
  await shop.endOutage()
  await shop.sell()
  await shop.run((billing) => reconcile(billing))
  expect((await shop.getEntry()).state).toBe('pending')
}

describe('no proof counts', () => {
  test('for a write without a key', async () => {
    const shop = await openShop({ write: 'usage', client: { dialect: describeApi({ options: { key: 'none' } }) } })

    await shop.loseAndRecover()

    await shop.expectEnd({ alerts: ['unknown takes-no-key'] })
  })

  test('for an event that an earlier journal may have sent', async () => {
    const shop = await openShop({ write: 'usage' })
    const eventAtMs = Date.now()
    // As after `prune` has deleted entries that are younger than the event.
    const knowsSinceMs = () => Promise.resolve(eventAtMs + 1)
    await shop.deploy({ journal: { ...shop.options.journal, knowsSinceMs } })
    await skipTime(MINUTE_MS)

    await shop.loseAndRecover({ options: { eventAtMs } })

    await shop.expectEnd(UNKNOWN)
  })

  test.for([
    ['receipt-differs', { status: 200, json: { status: 'queued' } }],
    ['key-conflict', { status: 422, json: { error: { code: 'idempotency_key_reused' } } }],
  ] as const)('for a write that a response has stopped as %s', async ([reason, fault]) => {
    const shop = await openShop({ write: 'usage' })
    shop.api.faults = [fault]

    await shop.bill()
    await shop.recover()

    await shop.expectEnd({ alerts: [`unknown ${reason}`] })
  })

  test.for([
    [6.9, PAID],
    [7.1, UNKNOWN],
  ] as const)('after a week (the sale comes after %f days)', async ([days, end]) => {
    const shop = await openShop()
    await shop.lose()
    await shop.endOutage()
    await skipTime(days * DAY_MS - 30 * HOUR_MS)

    await shop.trade()

    await shop.expectEnd(end)
  })

  test('twice for one reason, however many searches follow', { tags: 'full' }, async () => {
    const shop = await openShop({ write: 'usage' })
    shop.api.failing.set(ID, 503)
    await shop.bill()
    await shop.recover()
    const { length } = shop.api.listKeys(ID)
    expect(length).toBeGreaterThan(2)

    await shop.wait(30 * HOUR_MS)
    shop.api.failing.clear()
    for (let search = 0; search < 24; search += 1) await shop.run((billing) => reconcile(billing))
    await shop.trade()
    await shop.wait(5 * HOUR_MS)

    await shop.expectEnd(UNKNOWN)
    expect(shop.api.listKeys(ID)).toHaveLength(length)
  })

  const BUSY: Fault = { status: 409, json: { error: { code: 'idempotency_key_in_use' } } }
  const ROUTE_FAILURES = Object.entries({ 'a 409': BUSY, 'a 500': { status: 500 }, 'a 400': INVALID })

  describe.each([
    ['is listed', false],
    ['was dropped', true],
  ])('if an attempt that %s', (_how, drops) => {
    test.for(casesOfRun(ROUTE_FAILURES))('got %s from the route of a charge', async ([, fault]) => {
      const shop = await openShop()
      shop.api.faults = [{ status: 502 }, { ...fault, startsOutage: true }]
      await shop.bill()
      if (drops) await shop.dropAttempts()

      await shop.recover()

      await shop.expectEnd(UNKNOWN)
    })
  })

  test('after a 500 from the route of a custom write', async () => {
    const shop = await openShop({ write: 'refund' })
    shop.api.faults = [{ status: 500, startsOutage: true }]

    await shop.bill()
    await shop.recover()

    await shop.expectEnd(UNKNOWN)
  })
})

describe('a proof counts', () => {
  test.for([
    ['usage', COUNTED],
    ['credits', UNBILLED],
  ] as const)('after a 500 for %s, which is only a row', async ([write, end]) => {
    const shop = await openShop({ write })
    shop.api.faults = [{ status: 500, startsOutage: true }]

    await shop.bill()
    await shop.recover()

    await shop.expectEnd(end)
  })

  test('for a charge whose dropped attempts have only met a gateway', async () => {
    const shop = await openShop()
    await shop.lose()
    await shop.dropAttempts()

    await shop.recover()

    await shop.expectEnd(PAID)
  })

  test('a second time for another reason', async () => {
    const shop = await openShop()
    await clear(shop)
    await shop.lose()

    await shop.changeAndRecover({ amount: 4000 })

    await shop.expectEnd({ billed: ['old 4000'], calls: ['paid'] })
  })
})

describe('a cleared write', { tags: 'full' }, () => {
  test('has had no effect, so it can be canceled', async () => {
    const shop = await openShop({ write: 'usage' })
    await shop.lose()
    await shop.dropAttempts()
    await clear(shop)
    const { attempts, key } = await shop.getEntry()
    expect(new Set(attempts.map(({ result }) => result))).toEqual(new Set(['not-accepted']))

    await shop.run((billing) => billing.cancel({ key }))
    await shop.trade()

    await shop.expectEnd({})
  })

  test('is still unsent after a 429, although attempts were dropped before the proof', async () => {
    const shop = await openShop()
    await shop.lose()
    await shop.dropAttempts()
    await clear(shop)

    shop.api.down = 429
    await shop.work()

    expect((await shop.getEntry()).state).toBe('pending')
  })

  test('outlasts a second outage of ten hours', async () => {
    const shop = await openShop()
    await clear(shop)

    await shop.lose()
    await shop.endOutage(10 * HOUR_MS)
    await shop.wait(HOUR_MS)

    await shop.expectEnd(PAID)
  })

  test('with a shared key is not sent once the window after its proof has ended', async () => {
    const shop = await openShop({ write: 'usage' })
    await clear(shop)

    await shop.wait(13 * HOUR_MS)

    await shop.expectEnd(UNKNOWN)
  })

  test('expires if it is an invoice that no worker sends in time', async () => {
    const shop = await openShop({ client: { operationIds: 'local' } })
    await clear(shop)

    await shop.wait(DAY_MS)

    await shop.expectEnd({ alerts: ['expired send-before'] })
  })

  test('expires if it is usage whose sendBeforeMs has passed', async () => {
    const shop = await openShop({ write: 'usage' })

    await shop.loseAndRecover({ options: { sendBeforeMs: HOUR_MS } })

    await shop.expectEnd({ alerts: ['expired send-before'] })
  })

  test('is not sent if its invoice was paid in another way', async () => {
    const shop = await openShop()
    await clear(shop)

    shop.update({ status: 'paid' })
    await shop.work()

    await shop.expectEnd({})
  })
})

describe('a write that its caller has given up', () => {
  test('stays expired', async () => {
    const shop = await openShop()
    shop.api.down = 429
    await shop.bill()

    await shop.recover()

    await shop.expectEnd({ alerts: ['expired send-before'] })
  })

  test('is not sent if it is a plain charge for an invoice', async () => {
    const shop = await openShop()
    shop.update({})

    await shop.loseAndRecover({ write: 'charge' })

    await shop.expectEnd(UNBILLED)
  })

  test.for([
    ['the worker', {}],
    ['a client without the search', WITHOUT_SEARCH],
    ['a client without the dialect', { dialect: undefined }],
  ] as const)('is not sent if %s cancels it after it has stopped', async ([, changes]) => {
    const shop = await openShop({ write: 'usage' })
    await shop.lose()
    await shop.endOutage()
    const { key } = await shop.getEntry()

    await expect(shop.runElsewhere((billing) => billing.cancel({ key }), changes)).rejects.toThrow(NotCancelableError)
    await shop.trade()

    await shop.expectEnd(UNBILLED)
  })

  test.for([
    ['the search', WITHOUT_SEARCH],
    ['the dialect', { dialect: undefined }],
  ] as const)('is not sent if a client without %s cancels it during its retries', async ([, changes]) => {
    const shop = await openShop({ write: 'usage' })
    await shop.lose()
    const { key } = await shop.getEntry()

    const canceling = shop.runElsewhere((billing) => billing.cancel({ key }), changes)
    await expect(canceling).rejects.toThrow(NotCancelableError)
    await shop.recover()

    await shop.expectEnd(UNBILLED)
  })

  test('is not sent if it is canceled during its search', async () => {
    const shop = await openShop({ write: 'usage' })
    await shop.lose()
    await shop.endOutage()
    const { key } = await shop.getEntry()
    const other = shop.openClient()
    shop.api.searchFor(ID, () => other.cancel({ key }).catch(() => []))

    await shop.trade()

    await shop.expectEnd(UNBILLED)
  })

  test('is canceled if the proof is stored just before the note of `cancel`', async () => {
    const shop = await openShop({ write: 'usage' })
    await shop.lose()
    await shop.endOutage()
    await shop.sell()
    const { journal } = shop.options
    const { key } = await shop.getEntry()
    const other = shop.openClient()
    const replace: typeof journal.replace = (entry) => reconcile(other).then(() => journal.replace(entry))

    await shop.runElsewhere((billing) => billing.cancel({ key }), { journal: { ...journal, replace } })
    await shop.trade()

    expect((await shop.getEntry()).state).toBe('canceled')
    await shop.expectEnd({})
  })

  test('is not charged at a new price after `cancel`', async () => {
    const shop = await openShop()
    await shop.lose()
    await shop.failToCancel()

    await shop.changeAndRecover({ amount: 4000 })

    await shop.expectEnd(UNBILLED)
  })

  test('does not go on to the next card after `cancel` and a decline', async () => {
    const shop = await openShop()
    shop.api.faults = [{ status: 502 }]
    await shop.bill(BAD_CARD)
    await shop.failToCancel()
    shop.update({ paymentMethod: 'new' })

    await shop.trade()
    await shop.wait(HOUR_MS)

    await shop.expectEnd(UNBILLED)
  })

  test('is not sent if a person records "not applied" during its search', async () => {
    const shop = await openShop()
    await shop.lose()
    await shop.endOutage()
    const { key } = await shop.getEntry()
    const other = shop.openClient()
    const evidence = { source: 'decision', by: 'Ada', why: 'billed by hand', found: 'not-applied' } as const
    shop.api.searchFor(ID, () => recordEvidence(other, { key }, evidence).then(() => []))

    await shop.trade()
    await shop.work()

    expect((await shop.getEntry()).state).toBe('rejected')
    expect((await shop.getEnd()).billed).toEqual([])
  })
})

describe('a retry that is declined after a 502', () => {
  async function decline(shop: Shop): Promise<void> {
    shop.api.faults = [{ status: 502 }]
    await shop.bill(BAD_CARD)
    await shop.sell()
  }

  test('becomes that decline for a plain charge', async () => {
    const shop = await openShop({ write: 'charge' })
    await decline(shop)

    await shop.work()

    expect(await shop.getEntry()).toMatchObject({ rejection: { code: 'card_declined', status: 402 } })
    expect(shop.api.listKeys(ID)).toHaveLength(2)
  })

  test('stays open if another process loses an attempt during the search', async () => {
    const shop = await openShop({ write: 'charge' })
    await decline(shop)
    const other = shop.openClient(WITHOUT_SEARCH)
    shop.api.searchFor(ID, async () => {
      shop.api.search = searchExactly
      shop.api.faults = [{ status: 502 }]
      await shop.call(other, BAD_CARD)
      return []
    })

    await shop.work()

    expect((await shop.getEntry()).state).toBe('sending')
  })
})

test('a spend that gets a 400 after a 502 is still retried, because the next deploy may accept it', async () => {
  const shop = await openShop({ write: 'credits' })
  shop.api.faults = [{ status: 502 }, INVALID]
  await shop.bill()

  await shop.trade()

  await shop.expectEnd({ billed: ['spends 5'] })
})

test('a changed invoice alerts only 30 minutes after its last attempt', async () => {
  const shop = await openShop()
  await shop.lose()
  await shop.wait(HOUR_MS)
  shop.update({ status: 'void' })

  await shop.wait(28 * MINUTE_MS)
  expect((await shop.getEntry()).state).toBe('unknown')
  expect(await shop.listDueAlerts()).toEqual([])

  await shop.wait(3 * MINUTE_MS)
  expect(await shop.listDueAlerts()).toEqual(['unknown superseded'])
})

test.for([
  ['without a search', WITHOUT_SEARCH, 502],
  ['after a 500', {}, 500],
] as const)('a changed invoice alerts at once %s', async ([, client, status]) => {
  const shop = await openShop({ client })
  shop.api.faults = [{ status, startsOutage: true }]
  await shop.bill()
  shop.update({ status: 'void' })

  await shop.wait(MINUTE_MS)

  expect(await shop.listDueAlerts()).toEqual(['unknown superseded'])
})
