/** What the commands say about writes that a search by operation ID can settle, or has settled. */
import { setLogger } from 'billonce'
import type { EntryAlert } from 'billonce/admin'
import { beforeEach, describe, expect, test, vi } from 'vitest'
import { adviseOnTry } from '../../src/cli/explain/checkout-alert.ts'
import { addSearchAdvice } from '../../src/cli/explain/search.ts'
import { SearchStatusReader } from '../../src/cli/journal/search-status.ts'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { billonce, jsonLines, listPrintedCommands, toArguments } from './cli.ts'
import { ORDER, travel } from './follow-advice/row.ts'
import { describeSearchApi } from './search-api.ts'
import { SearchShop } from './search-shop.ts'
import type { Kind } from './search-shop.ts'

inlineSqliteThread()

beforeEach(() => {
  const toFake = ['setTimeout', 'clearTimeout', 'Date', 'performance'] as const
  vi.useFakeTimers({ toFake: [...toFake], shouldAdvanceTime: true, advanceTimeDelta: 5 })
  // After the first sale, the write is sent at 12:10.
  vi.setSystemTime('2027-03-01T12:00:01Z')
  setLogger({ warn() {}, error() {} })
  return () => {
    vi.useRealTimers()
    setLogger(undefined)
  }
})

const SIGNED = ['--by', 'Ada', '--why', 'checked']
const MAY_BILL = 'billonce may still bill it after a search.'

const run = (shop: SearchShop, ...args: string[]) => billonce([...args, ...shop.flags])
const read = async (shop: SearchShop, ...args: string[]): Promise<string> =>
  (await run(shop, ...args)).stdout.replaceAll(/\s+/g, ' ')
const withConfig = (shop: SearchShop): string[] => ['--config', shop.values().module]
const showJson = async (shop: SearchShop, ...args: string[]) =>
  jsonLines((await run(shop, 'show', ORDER, '--json', ...args)).stdout)[0]

/** One sale succeeds, the next write meets a fault, and the worker is back after its key has expired. */
async function loseWrite(kind: Kind, fault = 503): Promise<SearchShop> {
  const shop = new SearchShop(kind)
  await shop.sell()
  await shop.fail(fault)
  await shop.comeBack()
  return shop
}

describe('the step for unknown', () => {
  test('says which success the search waits for, and until when', async () => {
    const shop = await loseWrite('usage')
    const searches = shop.api.searched.length

    const step = await read(shop, 'alerts')

    expect(step).toContain(MAY_BILL)
    expect(step).toContain('next success of the same kind that is first sent after 2027-03-01T12:13Z.')
    expect(step).toContain('until 2027-03-08T12:11Z at the latest. Once one counts, billonce sends the write again')
    expect(await showJson(shop, ...withConfig(shop))).toMatchObject({
      meaning: expect.stringContaining('can go on after a search'),
      nextStep: expect.stringContaining('first sent after 2027-03-01T12:13Z.'),
    })
    expect(shop.api.searched.length).toBe(searches)
  })

  test.for([
    ['before', '2027-03-08T11:50Z', 1],
    ['after', '2027-03-08T12:11Z', 0],
  ] as const)('is right about a sale %s the time that it names', { tags: 'full' }, async ([, saleAt, billed]) => {
    const shop = await loseWrite('usage')
    vi.setSystemTime(saleAt)

    const step = await read(shop, 'alerts')
    await shop.work()

    expect(step).toContain(billed ? MAY_BILL : 'because it has waited for over a week')
    expect(shop.count().billed).toBe(billed)
  })

  test('says that a search without an earlier success never settles it', { tags: 'full' }, async () => {
    const shop = new SearchShop('usage')
    await shop.fail()
    await shop.comeBack()

    const step = await read(shop, 'alerts')
    await shop.work()

    expect(step).toContain('will never settle this write, because the journal has no similar write')
    expect(step).not.toContain(MAY_BILL)
    expect(shop.count().billed).toBe(0)
  })

  test('says that a stalled search has not confirmed the two successes', { tags: 'full' }, async () => {
    const shop = await loseWrite('invoice')
    shop.api.stall()
    await shop.work()

    const step = await read(shop, 'alerts')

    expect(step).toContain('The journal has both, but no search has settled this write yet.')
    expect(step).toContain(`${MAY_BILL} Before you bill it by hand, close the invoice.`)
    expect(step).toContain("billonce can charge the invoice's present card and price by itself")
  })

  test('knows the search of a plain charge only from the config module', { tags: 'full' }, async () => {
    const shop = await loseWrite('charge')

    const step = await read(shop, 'alerts', ...withConfig(shop))

    expect(step).toContain('billonce rejects the write, and does not send it again')
    expect(step).not.toContain(MAY_BILL)
    expect(await read(shop, 'alerts')).not.toMatch(/search/i)
  })

  test('says that usage is rejected once a cancel has failed', { tags: 'full' }, async () => {
    const shop = await loseWrite('usage')
    await run(shop, 'cancel', ORDER)

    const step = await read(shop, 'alerts')
    await shop.work()

    expect(step).toContain('billonce rejects the write')
    expect(await showJson(shop)).toMatchObject({ state: 'rejected', meaning: 'It had no effect.' })
    expect(shop.count().billed).toBe(0)
  })

  test('says that no empty result counts after a 500', { tags: 'full' }, async () => {
    const shop = await loseWrite('invoice', 500)

    const step = await read(shop, 'alerts', ...withConfig(shop))

    expect(step).toMatch(/will never settle this write, because an attempt got.* a 500/)
    expect(step).not.toContain(MAY_BILL)
  })

  test('says that no empty result counts after an acknowledgment', { tags: 'full' }, async () => {
    const shop = await loseWrite('usage')
    await run(shop, 'acknowledge', ORDER, ...SIGNED)

    const shown = await read(shop, 'show', ORDER)

    expect(shown).toContain('because a person has acknowledged')
    expect(shown).not.toContain('after a search')
  })

  test('names no search for an application without one', { tags: 'full' }, async () => {
    const shop = new SearchShop('usage', { dialect: describeSearchApi({ hasSearch: false }) })
    await shop.sell()
    await shop.fail()
    await shop.comeBack()

    const step = await read(shop, 'alerts', ...withConfig(shop))

    expect(step).toContain('unknown (1): It may have taken effect. Do not charge in another way. Look it up')
    expect(await read(shop, 'show', ORDER, ...withConfig(shop))).not.toMatch(/search/i)
  })

  test('gives writes with other times one step, and each case its own', { tags: 'full' }, async () => {
    const shop = new SearchShop('usage')
    await shop.fail(503, 'first')
    await shop.sell()
    await shop.fail(503, 'between')
    shop.api.stall()
    await shop.sell()
    for (const id of ['late-1', 'late-2', 'late-3']) {
      await shop.fail(503, id)
      travel(HOUR_MS)
    }
    await shop.comeBack()

    const [, ...steps] = (await read(shop, 'alerts')).split(/(?=unknown \(\d\))/)

    expect(steps).toEqual([
      expect.stringMatching(/^unknown \(1\).* has no similar write/),
      expect.stringMatching(/^unknown \(1\).* has both/),
      expect.stringMatching(/^unknown \(3\).* after 2027-03-01T14:23Z.* until 2027-03-08T12:21Z .* 2027-03-08T14:21Z/),
    ])
  })

  test("does not tell support to bill a checkout's payment by hand", () => {
    const usual = adviseOnTry({ reason: 'unknown', detail: 'window-over' } as EntryAlert) ?? expect.fail('No advice.')

    const advice = addSearchAdvice(usual, [
      { state: 'no-later-success', result: 'reject', sentAfterMs: 0, endsAtMs: 0 },
    ])

    expect(advice.search).toHaveLength(2)
    expect(JSON.stringify(advice)).not.toContain('by hand')
  })

  test('reads few successes for thousands of writes', { tags: 'full' }, async () => {
    const shop = await loseWrite('usage')
    const { journal: store } = shop.file
    const [entry = expect.fail('No write is unknown.')] = (await store.list({ states: ['unknown'] }, 1)).entries
    const listSuccesses = vi.spyOn(store, 'listSuccesses')
    const reader = new SearchStatusReader<number>({
      store,
      config: { options: {}, lookUp: undefined },
      nowMs: Date.now(),
    })

    for (let index = 0; index < 4096; index += 1) {
      const attempts = entry.attempts.map((one) => ({ ...one, beganAtMs: one.beganAtMs + index * 1000 }))
      reader.add(index, { ...entry, attempts })
    }
    const statuses = await reader.read()

    expect(statuses.size).toBe(4096)
    expect(listSuccesses.mock.calls.length).toBeLessThanOrEqual(2 * 13)
  })
})

describe('after a search', { tags: 'full' }, () => {
  test('reconcile prints the command that sends the writes that it has queued', async () => {
    const shop = await loseWrite('usage')
    await shop.sell()

    const { code, stdout } = await run(shop, 'reconcile', ...withConfig(shop))

    expect(code).toBe(1)
    expect(stdout).toContain('The search has queued 1 write')
    expect(shop.count().billed).toBe(0)

    const sent = await billonce(toArguments(listPrintedCommands(stdout)[0] ?? ''))

    expect(sent.code).toBe(0)
    expect(shop.count().billed).toBe(1)
  })

  test('show blames no connection for a write that is queued again', async () => {
    const shop = await loseWrite('usage')
    await shop.sell()
    await run(shop, 'reconcile', ...withConfig(shop))

    const shown = await showJson(shop)

    expect(shown).toMatchObject({ state: 'pending', neverSent: false })
    expect(shown?.['why']).toMatch(/queued again.* the attempts marked not-found had no effect/)
    expect(shown?.['nextStep']).not.toContain('baseUrl')
  })

  test.for([
    [503, 'canceled', 'It was canceled. It had no effect.'],
    ['declined', 'rejected', 'It had no effect.'],
  ] as const)('show explains a void invoice whose attempt met %s', async ([fault, state, meaning]) => {
    const shop = new SearchShop('invoice')
    await shop.sell()
    await shop.fail(fault)
    shop.update({ status: 'void' })
    await shop.comeBack(40 * MINUTE_MS)
    await shop.sell()

    const { code, stdout } = await run(shop, 'reconcile', ...withConfig(shop))

    expect(code).toBe(0)
    expect(stdout).not.toContain('queued')
    expect(await showJson(shop)).toMatchObject({
      state,
      reason: 'superseded',
      meaning,
      why: expect.stringMatching(/^Its invoice was closed.* A search/),
    })
  })

  test("reconcile says that a repriced invoice's charge has to be sent", async () => {
    const shop = new SearchShop('invoice')
    await shop.sell()
    await shop.fail()
    shop.update({ amount: 4000 })
    await shop.comeBack(DAY_MS / 2)
    await shop.sell()

    const { code, stdout } = await run(shop, 'reconcile', ...withConfig(shop))

    expect(code).toBe(1)
    expect(stdout).toContain('The search has queued 1 write')
  })

  test('"not applied" fails for a write that the search has queued in the meantime', async () => {
    const shop = await loseWrite('usage')
    await shop.sell()
    await run(shop, 'reconcile', ...withConfig(shop))

    const { code, stdout, stderr } = await run(shop, 'evidence', ORDER, '--not-applied', ...SIGNED)

    expect(code).toBe(5)
    expect(stdout).not.toContain('rejected')
    expect(stderr).toContain('To stop it, cancel it')
  })
})
