/** What a search makes of a lost or cut-off write. These histories hold for every journal, and however the workers run. */
import { memoryJournal } from 'billonce'
import { defineInvoices } from 'billonce/invoices'
import { expect } from 'vitest'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { filterByOrder, getOrder, searchExactly } from './api.ts'
import type { Fault, Row, Search } from './api.ts'
import { clickPay } from './checkout-page.ts'
import { skipTime } from './clock.ts'
import { describeApi, WITHOUT_SEARCH } from './dialect.ts'
import { BILLED_BUT_UNKNOWN, COUNTED, PAID, UNBILLED, UNKNOWN } from './ends.ts'
import type { End } from './ends.ts'
import { runInOldRelease } from './old-release.ts'
import { BAD_CARD, ID, OTHER_SCOPE, PRICE, SCOPE } from './shop.ts'
import type { Shop, ShopOptions } from './shop.ts'

export interface History extends Pick<ShopOptions, 'client' | 'scopes' | 'write'> {
  readonly name: string
  /** By default, another customer has paid before the history begins. */
  readonly isFirstSale?: true
  /** Its result depends on when the worker searches and sends, so CI runs it with every driver. */
  readonly dependsOnDriver?: boolean
  readonly needsOldRelease?: true
  readonly play: (shop: Shop) => Promise<void>
  /** Fields that are left out must be empty. */
  readonly end: Partial<End>
}

const ROLLED_BACK: Fault = { status: 500, arrives: true, freesKey: true, rollsBack: true }

const LONG_OUTAGES: History[] = [
  ...(['shared', 'local'] as const).flatMap((operationIds) =>
    (['invoice', 'usage'] as const).map((write): History => ({
      name: `${write} with ${operationIds} IDs: a lost write is billed once after 30 hours, under its key`,
      write,
      client: { operationIds },
      dependsOnDriver: (write === 'invoice') === (operationIds === 'shared'),
      async play(shop) {
        await shop.loseAndRecover()
        expect(new Set(shop.api.listKeys(ID)).size).toBe(1)
      },
      end: write === 'usage' ? COUNTED : PAID,
    })),
  ),
  ...(['charge', 'credits', 'refund'] as const).map((write): History => ({
    name: `${write}: a lost write is rejected after 30 hours, and not sent`,
    write,
    dependsOnDriver: write === 'charge',
    play: (shop) => shop.loseAndRecover(),
    end: UNBILLED,
  })),
  ...(['invoice', 'usage'] as const).map((write): History => ({
    name: `${write}: a write that stopped before the search was added is rejected`,
    write,
    client: WITHOUT_SEARCH,
    async play(shop) {
      await shop.lose()
      await shop.endOutage()
      await shop.deploy({ dialect: describeApi() })
      await shop.trade()
    },
    end: UNBILLED,
  })),
  {
    name: 'a charge whose attempts 0.25.0 has dropped stays unknown',
    write: 'charge',
    needsOldRelease: true,
    async play(shop) {
      await shop.deploy()
      shop.api.down = 503
      await runInOldRelease(shop, (billing) => billing.charge(PRICE, { operationId: ID }), 34)
      await skipTime(30 * HOUR_MS)
      await runInOldRelease(shop, (billing) => billing.resume())
      shop.api.down = undefined
      await shop.trade()
    },
    end: UNKNOWN,
  },
  ...(['invoice', 'usage'] as const).map((write): History => ({
    name: `${write}: a cut-off write succeeds after 30 hours without a resend`,
    write,
    dependsOnDriver: write === 'invoice',
    async play(shop) {
      await shop.cutOff()
      await shop.endOutage()
      const { length } = shop.api.listKeys(ID)
      await shop.trade()
      expect(shop.api.listKeys(ID)).toHaveLength(length)
    },
    end: write === 'usage' ? COUNTED : PAID,
  })),
  {
    name: 'usage that has kept failing is rejected',
    write: 'usage',
    client: { operationIds: 'local', dialect: describeApi({ options: { keyRetentionMs: 60 * DAY_MS } }) },
    async play(shop) {
      shop.api.failing.set(ID, 500)
      await shop.bill()
      for (let day = 0; day < 36; day += 1.5) await shop.wait(1.5 * DAY_MS)
      await shop.expectEnd({ alerts: ['unknown keeps-failing'] })
      shop.api.failing.clear()
      await shop.trade()
    },
    end: UNBILLED,
  },
]

const CHANGED_MINDS: History[] = [
  ...(
    [
      ['a new price', { amount: 4000 }, { billed: ['old 4000'], calls: ['paid'] }],
      ['a new card', { paymentMethod: 'new' }, { billed: ['new 5000'], calls: ['paid'] }],
      ['a void', { status: 'void' }, {}],
    ] as const
  ).map(([change, changes, end]): History => ({
    name: `a lost invoice follows ${change}`,
    dependsOnDriver: change === 'a new price',
    async play(shop) {
      await shop.lose()
      await shop.changeAndRecover(changes)
      expect((await shop.getEntry()).state).toBe(change === 'a void' ? 'canceled' : 'succeeded')
    },
    end,
  })),
  {
    name: 'a lost invoice that is voided after its key window is not charged',
    async play(shop) {
      await shop.lose()
      await shop.endOutage()
      shop.update({ status: 'void' })
      await shop.trade()
    },
    end: {},
  },
  {
    name: 'a lost charge that isOwed has stopped is rejected',
    write: 'charge',
    async play(shop) {
      await shop.lose()
      await shop.deploy({ isOwed: ({ operationId }) => operationId !== ID })
      await shop.endOutage(10 * MINUTE_MS)
      await shop.trade()
    },
    end: UNBILLED,
  },
  ...(['invoice', 'usage'] as const).flatMap((write): History[] => [
    {
      name: `${write}: a lost write is still billed after cancel has thrown`,
      write,
      async play(shop) {
        await shop.lose()
        await shop.failToCancel()
        await shop.endOutage(10 * MINUTE_MS)
        await shop.wait(HOUR_MS)
      },
      end: write === 'usage' ? COUNTED : PAID,
    },
    {
      name: `${write}: a lost write is rejected after cancel has thrown and 30 hours have passed`,
      write,
      async play(shop) {
        await shop.lose()
        await shop.failToCancel()
        await shop.recover()
      },
      end: UNBILLED,
    },
  ]),
  {
    name: 'a cut-off invoice that is voided raises not-owed',
    async play(shop) {
      await shop.cutOff()
      await shop.changeAndRecover({ status: 'void' })
    },
    end: { billed: ['old 5000'], alerts: ['not-owed'] },
  },
  {
    name: 'a lost try that mayRetryAt has allowed is still due at a new price',
    async play(shop) {
      await shop.bill(BAD_CARD)
      await shop.wait(DAY_MS)
      shop.api.declines.clear()
      await shop.lose({ changes: { mayRetryAt: new Date() } })
      await shop.changeAndRecover({ amount: 5500 })
    },
    end: { billed: ['bad 5500'], calls: ['declined', 'paid'] },
  },
  {
    name: "a checkout's lost try is not resent, and the next click pays",
    write: 'charge',
    async play(shop) {
      shop.api.down = 503
      await clickPay(shop, 'first')
      await shop.endOutage(2 * HOUR_MS)
      await shop.trade()
      expect(shop.api.listBilled(ID, SCOPE)).toEqual([])
      await clickPay(shop, 'second')
    },
    end: { billed: ['second 5000'] },
  },
]

const DECLINES: History[] = [
  {
    name: 'a decline after a 502 runs onDeclined, and the next card pays',
    dependsOnDriver: true,
    async play(shop) {
      shop.api.faults = [{ status: 502 }]
      await shop.bill(BAD_CARD)
      await shop.expectEnd({ alerts: ['undelivered refused-unproven'] })
      await shop.sell()
      await shop.wait(30 * MINUTE_MS)
      await shop.expectEnd({ calls: ['declined'] })
      await shop.bill({ changes: { paymentMethod: 'new' } })
    },
    end: { billed: ['new 5000'], calls: ['declined', 'paid'] },
  },
  {
    name: 'a payment that has freed its key ships, although its retry is declined',
    async play(shop) {
      shop.api.faults = [{ status: 502, arrives: true, freesKey: true, startsOutage: true }]
      await shop.bill()
      shop.api.declines.add('old')
      await shop.endOutage(MINUTE_MS)
      await shop.trade({ changes: { paymentMethod: 'other' } })
      await shop.wait(30 * MINUTE_MS)
      expect(filterByOrder(shop.api.rows, ID).map(({ status }) => status)).toEqual(['paid', 'declined'])
    },
    end: PAID,
  },
  {
    name: 'after a cut-off decline, a new card pays in the next revision',
    dependsOnDriver: true,
    async play(shop) {
      await shop.cutOff(BAD_CARD)
      await shop.changeAndRecover({ paymentMethod: 'new' })
      expect((await shop.getEntry()).revision).toBe(2)
    },
    end: { billed: ['new 5000'], calls: ['paid'] },
  },
  {
    name: 'a decline from before the search was added does not release the next card',
    client: WITHOUT_SEARCH,
    async play(shop) {
      shop.api.faults = [{ status: 502 }]
      await shop.bill(BAD_CARD)
      await shop.wait(2 * DAY_MS)
      shop.update({ paymentMethod: 'new' })
      await shop.deploy({ dialect: describeApi() })
      await shop.trade()
      await shop.wait(HOUR_MS)
    },
    end: UNBILLED,
  },
]

const ROLLBACKS: History[] = [
  {
    name: 'a 500 and then a decline keep the alert',
    async play(shop) {
      shop.api.faults = [{ ...ROLLED_BACK, startsOutage: true }]
      await shop.bill()
      shop.api.declines.add('old')
      await shop.endOutage(MINUTE_MS)
      await shop.trade({ changes: { paymentMethod: 'other' } })
      await shop.wait(DAY_MS)
      await shop.trade({ changes: { paymentMethod: 'other' } })
    },
    end: BILLED_BUT_UNKNOWN,
  },
  {
    name: 'a 500 and then a void keep the alert',
    async play(shop) {
      shop.api.faults = [{ ...ROLLED_BACK, startsOutage: true }]
      await shop.bill()
      await shop.changeAndRecover({ status: 'void' })
    },
    end: { billed: ['old 5000'], alerts: ['unknown superseded'] },
  },
  {
    name: 'a 500 and then 30 hours down keep the alert, although the entry no longer lists the 500',
    async play(shop) {
      shop.api.faults = [{ ...ROLLED_BACK, startsOutage: true }]
      await shop.bill()
      await shop.dropAttempts()
      await shop.recover()
    },
    end: BILLED_BUT_UNKNOWN,
  },
]

const OPEN_PAYMENTS: History[] = [
  {
    name: 'a cut-off debit keeps its alert until it ends',
    async play(shop) {
      await shop.cutOff({ changes: { paymentMethod: 'debit' } })
      await shop.recover()
      await shop.expectEnd(UNKNOWN)
      filterByOrder(shop.api.rows, ID)[0]!.status = 'paid'
      await shop.wait(5 * HOUR_MS)
    },
    end: { billed: ['debit 5000'], calls: ['paid'] },
  },
  {
    name: 'a paid 3-D Secure that the search lacks raises an alert',
    async play(shop) {
      shop.api.searchFor(ID, () => [])
      await shop.bill({ changes: { paymentMethod: '3ds' } })
      filterByOrder(shop.api.rows, ID)[0]!.status = 'paid'
      await shop.trade()
      await shop.wait(2 * DAY_MS)
    },
    end: { billed: ['3ds 5000'], calls: ['confirm'], alerts: ['unknown look-up-failed'] },
  },
]

const CONTROLS: History[] = [
  {
    name: 'without an older success, a lost invoice keeps its alert',
    isFirstSale: true,
    play: (shop) => shop.loseAndRecover(),
    end: UNKNOWN,
  },
  {
    name: 'without a later success, a lost invoice keeps its alert until there is one',
    async play(shop) {
      await shop.lose()
      await shop.endOutage()
      await shop.wait(2 * DAY_MS)
      await shop.expectEnd(UNKNOWN)
      await shop.trade()
    },
    end: PAID,
  },
  {
    name: 'the backlog succeeds first, and a sale hours later starts the search',
    dependsOnDriver: true,
    async play(shop) {
      await shop.lose()
      await shop.wait(15 * HOUR_MS)
      await shop.bill({ id: 'backlog' })
      await shop.wait(HOUR_MS)
      await shop.endOutage(14 * HOUR_MS)
      await shop.wait(HOUR_MS)
      await shop.expectEnd(PAID, { id: 'backlog' })

      for (let hour = 0; hour < 5; hour += 1) await shop.wait(HOUR_MS)
      await shop.expectEnd(UNKNOWN)
      await shop.trade()
    },
    end: PAID,
  },
  {
    name: 'one turn sends a queued sale, and then the write that this success clears',
    dependsOnDriver: true,
    async play(shop) {
      await shop.lose()
      await shop.endOutage()
      await shop.deploy()
      await shop.queue({ id: 'queued' })
      await shop.work()
    },
    end: PAID,
  },
]

/** The search lists a row only if `isVisible`, which also gets the time at which the outage began. */
function hideRows(shop: Shop, isVisible: (row: Row, downAtMs: number) => boolean): void {
  const downAtMs = Date.now()
  shop.api.search = (rows, order) => ({ data: filterByOrder(rows, order).filter((row) => isVisible(row, downAtMs)) })
}

const BLIND_SEARCHES: Record<string, Parameters<typeof hideRows>[1]> = {
  'forgets after a day': ({ createdAtMs }) => createdAtMs > Date.now() - DAY_MS,
  'sees only test mode': () => false,
  "sees only a new token's rows": ({ createdAtMs }, downAtMs) => createdAtMs > downAtMs + HOUR_MS,
}

const LATE_SEARCHES: typeof BLIND_SEARCHES = {
  'lags by 32 hours': ({ createdAtMs }, downAtMs) => createdAtMs < Math.max(downAtMs, Date.now() - 32 * HOUR_MS),
  'reads a replica that has stopped': ({ createdAtMs }, downAtMs) => createdAtMs < downAtMs,
}

const LOOSE_SEARCHES: Record<string, Search> = {
  'ignores its query': (rows) => ({ data: rows.slice(-2) }),
  'lists order-99 for order-9': (rows, order) => ({ data: rows.filter((row) => getOrder(row)?.startsWith(order)) }),
}

const WRONG_SEARCHES: History[] = [
  ...Object.entries(LATE_SEARCHES).flatMap(([fault, isVisible]) =>
    (['lose', 'cutOff'] as const).map((begin): History => ({
      name: `a ${begin === 'lose' ? 'lost' : 'cut-off'} invoice waits for a search that ${fault}`,
      async play(shop) {
        hideRows(shop, isVisible)
        await shop[begin]()
        await shop.recover()
        await shop.expectEnd(begin === 'lose' ? UNKNOWN : BILLED_BUT_UNKNOWN)
        shop.api.search = searchExactly
        await shop.wait(5 * HOUR_MS)
      },
      end: PAID,
    })),
  ),
  ...Object.entries(BLIND_SEARCHES).map(([fault, isVisible]): History => ({
    name: `a search that ${fault} keeps the alert`,
    async play(shop) {
      hideRows(shop, isVisible)
      await shop.cutOffAndRecover()
    },
    end: BILLED_BUT_UNKNOWN,
  })),
  ...Object.entries(LOOSE_SEARCHES).map(([fault, search]): History => ({
    name: `a search that ${fault} keeps the alert`,
    async play(shop) {
      shop.api.search = search
      await shop.sell({ id: 'order-99' })
      await shop.loseAndRecover()
    },
    end: UNKNOWN,
  })),
  {
    name: 'a third card that is cut off on the second page keeps the alert',
    async play(shop) {
      shop.api.search = (rows, order) => {
        const all = filterByOrder(rows, order)
        return { data: all.slice(0, 2), has_more: all.length > 2 }
      }
      for (const paymentMethod of ['bad', 'bad-too']) await shop.bill({ changes: { paymentMethod } })
      shop.update(PRICE)
      await shop.cutOffAndRecover()
    },
    end: { ...BILLED_BUT_UNKNOWN, calls: ['declined', 'declined'] },
  },
  ...Object.entries({ 'a refunded payment': { amount_refunded: 5000 }, "another customer's": { customer: 'ben' } }).map(
    ([what, fields]): History => ({
      name: `a row that is ${what} ships nothing`,
      async play(shop) {
        await shop.cutOff({ changes: { customer: 'ada' } })
        Object.assign(shop.api.rows.at(-1)!, fields)
        await shop.recover()
      },
      end: BILLED_BUT_UNKNOWN,
    }),
  ),
  {
    name: 'a charge without the metadata by which invoices are found keeps its alert',
    client: { dialect: describeApi({ route: { body: undefined } }) },
    async play(shop) {
      await shop.cutOff({ write: 'charge' })
      await shop.recover()
      expect(shop.api.listBilled(undefined, SCOPE)).toHaveLength(1)
    },
    end: UNKNOWN,
  },
]

const SHARED_IDS: History[] = [
  ...(['lose', 'cutOff'] as const).flatMap((begin): History[] => [
    {
      name: `${begin === 'lose' ? 'lost' : 'cut-off'} usage is billed once beside another meter with its ID`,
      write: 'usage',
      async play(shop) {
        await shop.bill({ meter: 'pages' })
        await shop[begin]()
        await shop.recover()
      },
      end: { billed: ['pages 3', 'exports 3'] },
    },
    {
      name: `a ${begin === 'lose' ? 'lost' : 'cut-off'} invoice is not taken for another tenant's with the same IDs`,
      scopes: [OTHER_SCOPE, SCOPE],
      dependsOnDriver: begin === 'lose',
      async play(shop) {
        const { api } = shop
        api.createId = (_body, account) => api.rows.filter((row) => row.account === account).length + 1
        await shop.bill({ scope: OTHER_SCOPE })
        await shop[begin]()
        await shop.recover()
        await shop.expectEnd(PAID, { scope: OTHER_SCOPE })
      },
      end: begin === 'lose' ? PAID : BILLED_BUT_UNKNOWN,
    },
  ]),
  {
    name: "cut-off usage is not billed again if its row's ID is another meter's too",
    write: 'usage',
    async play(shop) {
      shop.api.createId = (body) => getOrder(body)!
      await shop.bill({ meter: 'pages' })
      await shop.cutOffAndRecover()
    },
    end: { billed: ['pages 3', 'exports 3'], ...UNKNOWN },
  },
  {
    name: "another tenant's sale is no control",
    scopes: [OTHER_SCOPE, SCOPE],
    dependsOnDriver: true,
    async play(shop) {
      await shop.lose()
      await shop.lose({ scope: OTHER_SCOPE })
      await shop.endOutage()
      await shop.trade({ scope: OTHER_SCOPE })
      await shop.expectEnd(PAID, { scope: OTHER_SCOPE })
    },
    end: UNKNOWN,
  },
  {
    name: 'a lost refund is not taken for the spend that the ledger lists',
    write: 'refund',
    client: { dialect: describeApi({ route: { lookUp: '/ledger?order={operationId}' } }) },
    async play(shop) {
      await shop.bill({ write: 'credits' })
      await shop.loseAndRecover()
    },
    end: { billed: ['spends 5'], ...UNKNOWN },
  },
]

const PEOPLE: History[] = [
  ...(['lose', 'cutOff'] as const).map((begin): History => ({
    name: `a ${begin === 'lose' ? 'lost' : 'cut-off'} invoice whose alert is acknowledged is neither sent nor shipped`,
    async play(shop) {
      await shop[begin]()
      await shop.wait(30 * HOUR_MS)
      await shop.acknowledge()
      shop.api.down = undefined
      await shop.trade()
      await shop.wait(5 * HOUR_MS)
      expect((await shop.getEntry()).state).toBe('unknown')
    },
    end: { billed: begin === 'lose' ? [] : ['old 5000'] },
  })),
  {
    name: 'after the journal was lost, a paid order succeeds without a resend',
    write: 'charge',
    async play(shop) {
      const call = { operationId: ID, eventAtMs: Date.now() }
      await shop.runElsewhere((billing) => billing.charge(PRICE, call), { journal: memoryJournal() })
      await shop.wait(2 * DAY_MS)
      await shop.run((billing) => billing.charge(PRICE, call))
      await shop.wait(HOUR_MS)
      expect((await shop.getEntry()).state).toBe('succeeded')
      expect(shop.api.listKeys(ID)).toHaveLength(1)
    },
    end: { billed: ['old 5000'] },
  },
  {
    name: 'after the journal was restored, a paid invoice succeeds without a resend',
    async play(shop) {
      await shop.lose()
      await shop.deploy()
      shop.api.down = undefined
      // What this process stores, in its journal and in the invoice, is missing from the backup.
      const journal = memoryJournal()
      await journal.insert(await shop.getEntry(), [])
      const invoices = defineInvoices({ ...shop.table, markPaid() {} })
      await shop.runElsewhere((billing) => billing.resume(), { journal, invoices })
      expect(shop.api.listBilled(ID, SCOPE)).toHaveLength(1)
      const { length } = shop.api.listKeys(ID)
      await shop.wait(2 * DAY_MS)
      await shop.wait(5 * HOUR_MS)
      expect(shop.api.listKeys(ID)).toHaveLength(length)
    },
    end: PAID,
  },
]

export const HISTORIES: readonly History[] = [
  ...LONG_OUTAGES,
  ...CHANGED_MINDS,
  ...DECLINES,
  ...ROLLBACKS,
  ...OPEN_PAYMENTS,
  ...CONTROLS,
  ...WRONG_SEARCHES,
  ...SHARED_IDS,
  ...PEOPLE,
]
