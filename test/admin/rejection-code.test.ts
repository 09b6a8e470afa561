/** The server's error code of a rejection that leaves the write `unknown`. */
import { inspect } from 'node:util'
import { setLogger, standard, unwrap } from 'billonce'
import type * as Billonce from 'billonce'
import { findAlerts } from 'billonce/admin'
import type * as Extend from 'billonce/extend'
import { decodeEntry, encodeEntry } from 'billonce/extend'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { loseResponse, status } from 'billonce/testing'
import type { Fault } from 'billonce/testing'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { billonce, temporaryFolder } from '../cli/cli.ts'
import { hasReleases, loadRelease, PREVIOUS_RELEASE } from '../support/releases.ts'
import {
  advanceTime,
  BASE_URL,
  coffee,
  FINAL_DECLINES,
  listAllEntries,
  SCOPE,
  settled,
  setUp,
  virtualTime,
} from '../support/world.ts'

const order = { operationId: 'order-1' }
const lost = loseResponse({ attempt: 1 })
const reject = (attempt: number, code: string): Fault => status(400, { attempt, body: { error: { code } } })
const failFrom = (first: number): Fault => status(500, { attempt: Array.from({ length: 20 }, (_, n) => first + n) })

describe('in virtual time', () => {
  virtualTime()

  test('keeps the code after a 401 in a browser, but not in logs, events or errors', async () => {
    const log = vi.fn<(message: string) => void>()
    setLogger({ warn: log, error: log })
    vi.stubGlobal('location', new URL(BASE_URL))
    onTestFinished(() => {
      setLogger(undefined)
      vi.unstubAllGlobals()
    })
    const { billing, events } = setUp({
      fakeApi: { faults: [status(401, { attempt: 1 }), reject(2, 'sold_out')] },
      client: { retry: { alsoStatuses: [401] } },
    })

    const outcome = await settled(billing.charge(coffee, order))
    expect(outcome).toMatchObject({ status: 'unknown', reason: 'refused-unproven', code: 'sold_out' })
    expect(await listAllEntries(billing)).toMatchObject([{ attempts: [{ status: 401 }, { code: 'sold_out' }] }])
    expect(await findAlerts(billing, { olderThanMs: 0 })).toMatchObject([{ reason: 'undelivered', code: 'sold_out' }])

    const [thrown] = await Promise.allSettled([Promise.resolve(outcome).then(unwrap)])
    expect(inspect([events, log.mock.calls, thrown], { depth: null })).not.toContain('sold_out')
  })

  test('reports the latest code after other failures, and after delivery has ended', async () => {
    const { billing } = setUp({ fakeApi: { faults: [lost, reject(2, 'closed'), reject(3, 'sold_out'), failFrom(4)] } })
    const charge = () => settled(billing.charge(coffee, order))
    await charge()
    await charge()
    expect(await charge()).toMatchObject({ reason: 'no-clear-reply', code: 'sold_out' })

    await advanceTime(24 * 3_600_000)
    expect(await charge()).toMatchObject({ delivery: 'ended', code: 'sold_out' })
    expect(await findAlerts(billing)).toMatchObject([{ reason: 'unknown', code: 'sold_out' }])
  })

  test('leaves an earlier code out of the alert about a final rejection', async () => {
    const faults = [status(500, { attempt: 1 }), reject(2, 'closed')]
    const { billing } = setUp({ client: { dialect: standard(FINAL_DECLINES) }, fakeApi: { faults } })
    await settled(billing.charge({ ...coffee, paymentMethod: 'pm_declined' }, order))
    await advanceTime(3_600_000)
    await settled(billing.resume())

    const [alert] = await settled(findAlerts(billing))
    expect(alert).toMatchObject({ reason: 'rejected' })
    expect(alert).not.toHaveProperty('code')
  })

  test.each([
    ['truncates a long code', 'x'.repeat(5000), 'x'.repeat(100)],
    ['does not split a surrogate pair', `${'x'.repeat(99)}😀`, 'x'.repeat(99)],
    ['ignores a code that is not a string', { field: 'total' }, undefined],
  ])('%s', async (_name, code, stored) => {
    const base = standard()
    const classify: typeof base.classify = (...args) => {
      const classification = base.classify(...args)
      if (classification.kind !== 'refused') return classification
      return { ...classification, rejection: { ...classification.rejection, code: code as string } }
    }
    const { billing } = setUp({
      fakeApi: { faults: [lost, reject(2, 'no')] },
      client: { dialect: { ...base, classify } },
    })

    expect(await settled(billing.charge(coffee, order))).toMatchObject({ reason: 'refused-unproven' })
    const [view] = await listAllEntries(billing)
    expect(view?.attempts.at(-1)?.code).toBe(stored)
  })
})

const client = { retry: { baseDelayMs: 0 } }

test('billonce show prints the code', { tags: 'full' }, async () => {
  const folder = temporaryFolder()
  onTestFinished(() => folder.remove())
  const path = folder.file('journal.sqlite')
  const journal = sqliteJournal({ path })
  const { billing } = setUp({ journal, client, fakeApi: { faults: [lost, reject(2, 'sold_out')] } })
  const { key } = await billing.charge(coffee, order)
  await billing.close()
  await journal.close()

  const show = ['show', key, '--journal', path]
  expect((await billonce(show)).stdout).toMatch(/refused-unproven +sold_out +400/)
  expect((await billonce([...show, '--json'])).stdout).toContain('"code":"sold_out"')
})

test.runIf(hasReleases())('the previous release delivers the write, and keeps the code', { tags: 'full' }, async () => {
  const previous = await loadRelease<typeof Billonce & typeof Extend>(PREVIOUS_RELEASE, 'billonce', 'billonce/extend')
  const { billing, journal, fakeApi } = setUp({ client, fakeApi: { faults: [lost, reject(2, 'sold_out')] } })
  const { key } = await billing.charge(coffee, order)

  const entry = (await journal.get(BASE_URL, key))!
  expect(decodeEntry(previous.encodeEntry(previous.decodeEntry(encodeEntry(entry))))).toEqual(entry)

  const old = previous.createBillingClient({
    ...client,
    baseUrl: BASE_URL,
    scope: SCOPE,
    journal,
    fetch: fakeApi.fetch,
    credentials: { authorization: 'Bearer sk_test' },
  })
  expect((await old.charge(coffee, order)).status).toBe('succeeded')
  expect(await listAllEntries(billing)).toMatchObject([{ attempts: [{}, { code: 'sold_out' }, {}] }])
  expect(fakeApi.ledger.effects).toHaveLength(1)
})
