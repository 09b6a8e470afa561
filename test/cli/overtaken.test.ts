/** What the commands say about an old write that has a newer one, and that their steps work as printed. */
import { setLogger } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { beforeEach, describe, expect, test, vi } from 'vitest'
import { MINUTE_MS } from '../../src/core/util/time.ts'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { billonce, jsonLines, listPrintedCommands } from './cli.ts'
import { OnCall } from './follow-advice/on-call.ts'
import { travel } from './follow-advice/row.ts'
import { describeSearchApi } from './search-api.ts'
import { SearchShop } from './search-shop.ts'

inlineSqliteThread()

beforeEach(() => {
  const toFake = ['setTimeout', 'clearTimeout', 'Date', 'performance'] as const
  vi.useFakeTimers({ toFake: [...toFake], shouldAdvanceTime: true, advanceTimeDelta: 5 })
  setLogger({ warn() {}, error() {} })
  return () => {
    vi.useRealTimers()
    setLogger(undefined)
  }
})

const SIGNED = ['--by', 'Ada', '--why', 'checked']
const BY_PUT = { dialect: describeSearchApi({ method: 'PUT' }) }
const SHARED = { operationIds: 'shared' } as const

const run = (shop: SearchShop, ...args: string[]) => billonce([...args, ...shop.flags])
const retry = (shop: SearchShop, ...args: string[]) => run(shop, 'retry', ...args, '--config', shop.values().module)
const toOneLine = (text: string): string => text.replaceAll(/\s+/g, ' ')
const listValues = (shop: SearchShop): number[] => shop.api.listValues('ada')

async function report(shop: SearchShop, quantity: number, fault?: number, more = {}): Promise<string> {
  travel(5 * MINUTE_MS)
  shop.api.fault = fault
  const options = { operationId: `seats-${quantity}`, ...more }
  const { key } = await shop.billing.recordUsage({ meter: 'seats', customer: 'ada', quantity }, options)
  shop.api.fault = undefined
  return key
}

/** The values are lost in an outage, and their keys expire. */
async function lose(changes: Partial<BillingClientOptions> = {}, quantities = [5]): Promise<SearchShop> {
  const shop = new SearchShop('usage', changes)
  await shop.sell()
  for (const quantity of quantities) await report(shop, quantity, 503)
  await shop.comeBack()
  return shop
}

/** After the outage, the value 8 succeeds, and a search finds none of the lost ones. */
async function overtake(changes: Partial<BillingClientOptions> = {}, quantities = [5]): Promise<SearchShop> {
  const shop = await lose(changes, quantities)
  await report(shop, 8)
  await shop.work()
  return shop
}

describe('usage that a search has not sent', () => {
  test('has a step that ends its alert, and leaves the newest value', async () => {
    const shop = await overtake()
    const person = new OnCall(shop)

    const step = await person.readStep('rejected')
    await person.fillInAndRun(step.findChoice(/If the meter keeps its last value/), 0)
    await shop.work()

    expect(step.text).toMatch(/^A search has shown that it is not billed\. .* have a newer event/)
    expect(listValues(shop)).toEqual([8])
    expect(await person.listAlerts()).toEqual([])
    expect((await run(shop, 'show', 'seats-5')).stdout).not.toContain('billonce acknowledge')
  })

  test.for([
    ['local IDs', {}],
    ['shared IDs', SHARED],
    ['a PUT', BY_PUT],
    ['a PUT with shared IDs', { ...BY_PUT, ...SHARED }],
  ] as const)('has a step that bills it, for %s', { tags: 'full' }, async ([, changes]) => {
    const shop = await overtake(changes)
    const person = new OnCall(shop)

    const step = await person.readStep('rejected')
    await person.fillInAndRun(step.findChoice(/If the meter adds up its events, send it/), 0)

    expect(step.text).toContain('list it in the client option summedMeters')
    expect(listValues(shop)).toEqual([8, 5])
    expect(await person.listAlerts()).toEqual([])
  })

  test('shares one retry with the others', { tags: 'full' }, async () => {
    const shop = await overtake(SHARED, [5, 6])
    const person = new OnCall(shop)
    const command = listPrintedCommands((await run(shop, 'alerts')).stdout).at(-1)

    await person.fillInAndRun({ text: '', command }, 0)

    expect(listValues(shop)).toEqual([8, 5, 6])
    expect(await person.listAlerts()).toEqual([])
  })

  test('is not offered --all with --overwrite, which would send other PUTs too', { tags: 'full' }, async () => {
    const shop = await overtake(BY_PUT, [5, 6])

    const { stdout } = await run(shop, 'alerts')

    expect(listPrintedCommands(stdout).at(-1)).toContain('retry "<key>" --overwrite')
    expect(stdout).not.toContain('--all')
  })

  test('is not blamed on the server by show', { tags: 'full' }, async () => {
    const shop = await overtake()

    const [shown] = jsonLines((await run(shop, 'show', 'seats-5', '--json')).stdout)

    expect(shown).toMatchObject({ meaning: 'It had no effect.', why: expect.stringContaining('a newer event') })
  })

  test('was not promised to be sent while it was unknown', { tags: 'full' }, async () => {
    const shop = await lose()

    const { text } = await new OnCall(shop).readStep('unknown')

    expect(text).toContain('sends the write again by itself, unless it could overwrite a newer event')
  })
})

describe('retry', { tags: 'full' }, () => {
  const CAUSES = {
    rejected: async (changes: Partial<BillingClientOptions>) => {
      const shop = new SearchShop('usage', changes)
      await report(shop, 5, 429)
      shop.api.fault = 400
      await shop.comeBack(10 * MINUTE_MS)
      return shop
    },
    expired: async (changes: Partial<BillingClientOptions>) => {
      const shop = new SearchShop('usage', changes)
      await report(shop, 5, 429, { sendBeforeMs: MINUTE_MS })
      await shop.comeBack()
      return shop
    },
    unknown: async (changes: Partial<BillingClientOptions>) => {
      const shop = new SearchShop('usage', { ...changes, ...SHARED })
      await report(shop, 5, 429)
      await shop.comeBack()
      return shop
    },
  }
  const REASONS = ['rejected', 'expired', 'unknown'] as const
  const DECISION = [...SIGNED, '--not-sent-elsewhere']

  async function fail(reason: keyof typeof CAUSES, changes: Partial<BillingClientOptions> = {}): Promise<SearchShop> {
    const shop = await CAUSES[reason](changes)
    await report(shop, 8)
    return shop
  }

  test.for(REASONS)('the step for an old PUT that is %s works with the flag that it names', async (reason) => {
    const shop = await fail(reason, BY_PUT)
    const person = new OnCall(shop)
    const step = await person.readStep(reason)
    const { text, command } = step.findChoice(/resend the stored request/)

    await person.fillInAndRun({ text, command }, 5)
    expect(listValues(shop)).toEqual([8])

    await person.fillInAndRun({ text, command: `${command} --overwrite` }, 0)

    expect(step.text).toContain('it is no longer owed, and retry sends it only with --overwrite')
    expect(listValues(shop)).toEqual([8, 5])
  })

  test.for(REASONS)('the step for an old PUT that is %s can end its alert', async (reason) => {
    const shop = await fail(reason, BY_PUT)
    const person = new OnCall(shop)

    await person.fillInAndRun((await person.readStep(reason)).findChoice(/If it is no longer owed/), 0)

    expect(listValues(shop)).toEqual([8])
    expect(await person.listAlerts()).toEqual([])
  })

  test('refuses an old PUT without a decision, and --overwrite needs one', async () => {
    const shop = await fail('rejected', BY_PUT)

    const refused = await retry(shop, 'seats-5')
    const unsigned = await retry(shop, 'seats-5', '--overwrite')

    expect(refused).toMatchObject({ code: 5, stderr: expect.stringContaining('--overwrite') })
    expect(unsigned).toMatchObject({ code: 2, stderr: expect.stringContaining('needs --by') })
    expect(listValues(shop)).toEqual([8])
  })

  test.for(REASONS)('--all %s skips an old PUT, unless it has --overwrite', async (reason) => {
    const shop = await fail(reason, BY_PUT)

    const { code, stderr } = await retry(shop, '--all', reason, ...DECISION)

    expect(code).toBe(1)
    expect(toOneLine(stderr)).toContain('Skipped 1 entry: it would overwrite a newer write')
    expect(listValues(shop)).toEqual([8])

    expect(await retry(shop, '--all', reason, '--overwrite', ...DECISION)).toMatchObject({ code: 0 })
    expect(listValues(shop)).toEqual([8, 5])
  })

  test.for(REASONS)('--all %s warns of old usage in a dry run, and then sends it', async (reason) => {
    const shop = await fail(reason)
    const [alert] = await new OnCall(shop).listAlerts()

    const { stdout, stderr } = await retry(shop, '--all', reason, '--dry-run', '--json', ...DECISION)

    expect(jsonLines(stdout)).toMatchObject([{ total: 1, overtaken: [alert?.['key']] }])
    expect(stderr).toContain('this sends 1 event after a newer one')
    expect(listValues(shop)).toEqual([8])

    expect(await retry(shop, '--all', reason, ...DECISION)).toMatchObject({ code: 0 })
    expect(listValues(shop)).toEqual([8, 5])
  })

  test('sends one old event, and warns', async () => {
    const shop = new SearchShop('usage')
    // A process logs each warning once, so no other test may use this meter.
    const record = (quantity: number) =>
      shop.billing.recordUsage({ meter: 'desks', customer: 'ada', quantity }, { operationId: `desks-${quantity}` })
    shop.api.fault = 400
    await record(5)
    shop.api.fault = undefined
    travel(MINUTE_MS)
    await record(8)
    const warn = vi.fn<(message: string) => void>()
    setLogger({ warn, error() {} })

    const { code } = await retry(shop, 'desks-5')

    expect(code).toBe(0)
    expect(warn).toHaveBeenCalledWith(expect.stringContaining('old usage of the meter "desks"'))
    expect(listValues(shop)).toEqual([8, 5])
  })

  test('--all does not warn of a meter that the config module lists in summedMeters', async () => {
    const shop = await fail('rejected', { summedMeters: ['seats'] })

    const { stderr } = await retry(shop, '--all', 'rejected', ...SIGNED)

    expect(stderr).not.toContain('newer')
    expect(listValues(shop)).toEqual([8, 5])
  })
})
