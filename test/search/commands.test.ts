/** The command line, for an application with a search. */
import type { BillingClient } from 'billonce'
import { describe, expect, test } from 'vitest'
import { MINUTE_MS } from '../../src/core/util/time.ts'
import { billonce, jsonLines } from '../cli/cli.ts'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { casesOfRun } from '../support/length.ts'
import { virtualTime } from '../support/world.ts'
import { searchExactly } from './api.ts'
import { describeApi, describeStandardApi } from './dialect.ts'
import { COUNTED, PAID, UNBILLED, UNKNOWN } from './ends.ts'
import { ID, openShop, Shop } from './shop.ts'
import { openSqlite } from './sqlite.ts'

inlineSqliteThread()
virtualTime()

async function openWithLostInvoice(): Promise<Shop> {
  const shop = await openShop()
  await shop.lose()
  await shop.endOutage()
  return shop
}

async function runForJson(shop: Shop, ...args: string[]) {
  const { code, stdout } = await shop.runCommand(...args, '--json')
  return { code, summary: jsonLines(stdout)[0] }
}

describe('billonce resume', () => {
  test.for([[], ['--time-limit', '50s']])('sends and counts a write that it has cleared %#', async (flags) => {
    const shop = await openWithLostInvoice()
    await shop.sell()

    const { code, summary } = await runForJson(shop, 'resume', ...flags)

    expect(summary).toMatchObject({ total: 1, succeeded: 1, waiting: 0, needAttention: 0 })
    expect(code).toBe(0)
    await shop.expectEnd(PAID)
  })

  // Once a thousand searches are waiting, further ones are postponed until their tenant's pass has ended.
  test('sends and counts the cleared writes of 160 tenants', { tags: 'long' }, async () => {
    const scopes = Array.from({ length: 160 }, (_, index) => `tenant-${index}/test`)
    const ids = Array.from({ length: 8 }, (_, index) => `job-${index}-of-ada`)
    const shop = await openShop({ scopes, write: 'usage' })
    for (const scope of scopes) for (const id of ids) await shop.lose({ id, scope })
    await shop.endOutage()
    await shop.sell()
    shop.api.search = (rows, order) => new Promise((resolve) => setTimeout(resolve, 1000, searchExactly(rows, order)))

    const { code, summary } = await runForJson(shop, 'resume')

    expect(summary).toMatchObject({ total: 1280, succeeded: 1280 })
    expect(code).toBe(0)
    for (const scope of scopes) for (const id of ids) expect(shop.api.listBilled(id, scope)).toHaveLength(1)
  })

  test('fails if it cannot send a write that it has cleared', async () => {
    const shop = await openWithLostInvoice()
    await shop.sell()
    shop.api.failing.set(ID, 503)

    const { code, summary } = await runForJson(shop, 'resume')

    expect(summary).toMatchObject({ total: 1, succeeded: 0, waiting: 1 })
    expect(code).toBe(1)
  })

  test('fails while a write has no control', async () => {
    const shop = await openWithLostInvoice()

    const { code, summary } = await runForJson(shop, 'resume')

    expect(summary).toMatchObject({ total: 0, needAttention: 1 })
    expect(code).toBe(1)
  })

  test("sends a changed invoice's new charge, or else fails", async () => {
    const shop = await openShop()
    await shop.lose()
    shop.update({ amount: 4000 })
    await shop.endOutage(10 * MINUTE_MS)
    await shop.sell()

    const { code } = await shop.runCommand('resume')

    const { billed } = await shop.getEnd()
    expect({ billed, code }).toBeOneOf([
      { billed: ['old 4000'], code: 0 },
      { billed: [], code: 1 },
    ])
  })
})

describe('billonce reconcile', { tags: 'full' }, () => {
  test('ships a cut-off payment', async () => {
    const shop = await openShop()
    await shop.cutOff()
    await shop.endOutage()

    const { code, summary } = await runForJson(shop, 'reconcile')

    expect(summary).toMatchObject({ total: 1, succeeded: 1 })
    expect(code).toBe(0)
    await shop.expectEnd(PAID)
  })

  test('clears a lost write, and fails because it is not sent yet', async () => {
    const shop = await openWithLostInvoice()
    await shop.sell()

    const { code, summary } = await runForJson(shop, 'reconcile')

    expect(summary).toMatchObject({ total: 1, unsettled: 1, needAttention: 0 })
    expect(code).toBe(1)
    await shop.expectEnd({ alerts: ['undelivered not-sent'] })

    await shop.runCommand('resume')
    await shop.expectEnd(PAID)
  })
})

describe.each(
  casesOfRun([
    ['standard()', describeStandardApi],
    ['apiDialect', describeApi],
  ]),
)('usage that is lost with %s', (_name, describeDialect) => {
  const recordUsage = (id: string) => (billing: BillingClient) =>
    billing.recordUsage({ meter: 'exports', quantity: 3, metadata: { invoice: id } }, { operationId: id })

  async function openWithLostUsage() {
    const { journal, path } = openSqlite()
    const shop = new Shop({ journal, client: { dialect: describeDialect() } })
    await shop.run(recordUsage('earlier'))
    await shop.wait(MINUTE_MS)
    shop.api.down = 503
    await shop.run(recordUsage(ID))

    const sellAndWork = async (): Promise<void> => {
      await shop.expectEnd(UNKNOWN)
      await shop.run(recordUsage('later'))
      await shop.work()
    }
    return { shop, path, key: (await shop.getEntry()).key, sellAndWork }
  }

  test('is billed without `cancel`', async () => {
    const { shop, sellAndWork } = await openWithLostUsage()

    await shop.endOutage()
    await sellAndWork()

    await shop.expectEnd(COUNTED)
  })

  test.for(['during its retries', 'after it has stopped'])(
    'is rejected after billonce cancel without a config, %s',
    async (moment) => {
      const { shop, path, key, sellAndWork } = await openWithLostUsage()
      if (moment === 'after it has stopped') await shop.endOutage()

      const { code, stderr } = await billonce(['cancel', key, '--journal', path])
      await shop.endOutage()
      await sellAndWork()

      expect(code, stderr).toBe(5)
      await shop.expectEnd(UNBILLED)
    },
  )

  test('is rejected after billonce cancel with a config', { tags: 'full' }, async () => {
    const { shop, key, sellAndWork } = await openWithLostUsage()

    const { code, stderr } = await shop.runCommand('cancel', key)
    await shop.endOutage()
    await sellAndWork()

    expect(code, stderr).toBe(5)
    await shop.expectEnd(UNBILLED)
  })
})
