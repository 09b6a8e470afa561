/** A shop with webhooks and no look-up cannot tell an abandoned 3-D Secure from a lost webhook. */
import { createBillingClient } from 'billonce'
import { acknowledgeAlert, findAlerts, retryAll } from 'billonce/admin'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi, savedFailure } from 'billonce/testing'
import { expect, onTestFinished, test, vi } from 'vitest'
import { DAY_MS, HOUR_MS } from '../../src/core/util/time.ts'
import { fastTmpdir } from '../support/fast-tmpdir.ts'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { BASE_URL, billonce, jsonLines, listPrintedCommands, SCOPE, temporaryFolder, toArguments } from './cli.ts'

inlineSqliteThread()

const CHARGE = { amount: 450, currency: 'eur', paymentMethod: 'pm_requires_action' } as const

async function openShop() {
  vi.useFakeTimers({ toFake: ['Date'] })
  const folder = temporaryFolder(fastTmpdir())
  const path = folder.file('journal.sqlite')
  const journal = sqliteJournal({ path })
  const api = createFakeApi()
  const shipped: string[] = []
  const options = { baseUrl: BASE_URL, journal, fetch: api.fetch, retry: { baseDelayMs: 0 } }
  const billing = createBillingClient({
    ...options,
    scope: SCOPE,
    onSettled: { charge: ({ status, operationId }) => void (status === 'succeeded' && shipped.push(operationId)) },
  })
  const other = createBillingClient({ ...options, scope: 'other/live' })
  onTestFinished(async () => {
    vi.useRealTimers()
    for (const one of [billing, other, journal]) await one.close()
    folder.remove()
  })

  for (let order = 0; order < 12; order++) {
    await billing.charge(CHARGE, { operationId: `order-${order}` })
    vi.setSystemTime(Date.now() + HOUR_MS)
  }
  vi.setSystemTime(Date.now() + 2 * DAY_MS)

  return { api, billing, other, shipped, run: (...args: string[]) => billonce([...args, '--journal', path]) }
}

test('reports one alert for each scope, beside the other alerts', { tags: 'full' }, async () => {
  const { api, billing, other, run } = await openShop()
  for (const operationId of ['other-1', 'other-2']) await other.charge(CHARGE, { operationId })
  api.faults.add(savedFailure(500))
  await billing.charge({ amount: 450, currency: 'eur' }, { operationId: 'in-doubt' })
  vi.setSystemTime(Date.now() + 2 * DAY_MS)
  await billing.charge({ amount: 450, currency: 'eur' }, { operationId: 'in-doubt' })

  const alerts = await findAlerts(billing)

  expect(alerts).toMatchObject([
    { detail: 'no-look-up', scope: SCOPE, operationId: 'order-0', count: 12, payments: { length: 12 } },
    { detail: 'recorded-failure', operationId: 'in-doubt' },
    { detail: 'no-look-up', scope: 'other/live', count: 2 },
  ])
  expect(jsonLines((await run('alerts', '--json')).stdout)).toEqual(alerts)
  expect((await run('alerts')).stdout.match(/^unknown {2}.*/gm)).toMatchObject([
    expect.stringContaining('12 payments'),
    expect.stringContaining('in-doubt'),
    expect.stringContaining('2 payments'),
  ])
})

test('retryAll reports each payment of that alert as skipped', async () => {
  const { billing } = await openShop()

  const { skipped } = await retryAll(billing, { reason: 'unknown', by: 'Ada', why: 'The outage is over.' })

  expect(skipped).toHaveLength(12)
})

test('its step finds a payment whose webhook was lost, and ends the alert', { tags: 'full' }, async () => {
  const { billing, run, shipped } = await openShop()
  const { stdout: step } = await run('alerts')
  async function follow(command: RegExp, keys: readonly string[]): Promise<void> {
    const printed = listPrintedCommands(step).find((line) => command.test(line)) ?? ''
    const words = toArguments(printed.replaceAll(/<you>|<reason>/g, 'Ada').replace('<id>', 'ch_000008'))
    expect((await billonce(words.flatMap((word) => (word === '<key>' ? keys : word)))).code).toBe(0)
  }

  expect(step).toMatch(/--limit\s+0/)
  const rows = (await run('alerts', '--limit', '0')).stdout.match(/^unknown {2}.*/gm) ?? []
  const listKeys = (isPaid: boolean): string[] =>
    rows.filter((row) => row.includes('order-7') === isPaid).map((row) => row.split(' ').at(-1)!)

  await follow(/acknowledge/, listKeys(false))
  expect(await findAlerts(billing)).toMatchObject([{ operationId: 'order-7' }])

  await follow(/--applied/, listKeys(true))
  await billing.resume()
  expect(shipped).toEqual(['order-7'])
  expect(await run('alerts')).toMatchObject({ code: 0 })
})

test('acknowledging the alert ends it only for the payment that it names', async () => {
  const { billing } = await openShop()
  const [alert] = (await findAlerts(billing)).filter((one) => 'key' in one)

  await acknowledgeAlert(billing, alert!, { by: 'Ada', why: 'abandoned' })

  expect(await findAlerts(billing)).toMatchObject([{ operationId: 'order-1', count: 11 }])
})

test('`acknowledge --all` reaches every payment', { tags: 'full' }, async () => {
  const { billing, run } = await openShop()

  await run('acknowledge', '--all', 'unknown', '--by', 'Ada', '--why', 'checked each')

  expect(await findAlerts(billing)).toEqual([])
})
