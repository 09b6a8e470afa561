/** Each test breaks the tables, follows the message, and counts what was billed and shipped. */
import { createCredits } from 'billonce/credits'
import { createInbox } from 'billonce/inbox'
import { postgresJournal } from 'billonce/postgres'
import pg from 'pg'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test, vi } from 'vitest'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { billonce } from '../../cli/cli.ts'
import { blocksOf, textOf } from '../../docs/markdown.ts'
import { casesOfRun } from '../../support/length.ts'
import { newDatabase } from '../../support/postgres.ts'
import type { PostgresServer } from '../../support/postgres.ts'
import { copyNewOperations, expectRepairAdvice, expectSection, RepairShop } from '../../support/repair-shop.ts'

vi.setConfig({ testTimeout: 60_000, hookTimeout: 60_000 })

const ROLE = 'advice_app'
let server: PostgresServer
let pool: pg.Pool
let restricted: pg.Pool
let shop: RepairShop
let warnings: string[]

const open = (schema = 'billonce') => postgresJournal({ pool, schema })
const openRestricted = () => postgresJournal({ pool: restricted, schema: 'billonce' })

beforeAll(async () => {
  server = await newDatabase()
})
afterAll(() => server.stop())
beforeEach(async () => {
  pool = new pg.Pool({ connectionString: server.url })
  restricted = new pg.Pool({ connectionString: server.url, options: `-c role=${ROLE}` })
  await pool.query(`CREATE ROLE ${ROLE}`)

  shop = new RepairShop(open)
  warnings = []
  vi.spyOn(console, 'warn').mockImplementation((text: string) => void warnings.push(text))
})
afterEach(async () => {
  await restricted.end()
  await pool.query(`DROP SCHEMA IF EXISTS billonce, other CASCADE; DROP ROLE ${ROLE}`)
  await pool.end()
})

describe('tables in two schemas', () => {
  function expectWarning(): void {
    const warning = warnings.find((text) => text.includes('An empty'))
    expectSection(warning, 'Tables in two schemas')
  }

  test('finishes the new orders, and does not charge a paid one again', { tags: 'full' }, async () => {
    await shop.pay('paid')
    for (const order of ['waiting-in-both', 'paid-in-new']) await shop.queue(order)
    for (const order of ['new-paid', 'paid-in-new']) await shop.pay(order, open('other'))
    for (const order of ['paid', 'waiting-in-both', 'new-waiting']) await shop.queue(order, open('other'))
    expectWarning()

    const inBoth = await copyNewOperations(open('other'), open())
    expect(inBoth.map(({ operationId }) => operationId)).toEqual(['paid-in-new', 'paid', 'waiting-in-both'])

    for (const { operationId } of inBoth.filter(({ state }) => state === 'pending')) {
      const { code } = await billonce(['cancel', `charge:${operationId}`, '--journal', server.url, '--schema', 'other'])
      expect(code).toBe(0)
    }
    await shop.recordBilled()

    await shop.expectBilledOnce(['paid', 'waiting-in-both', 'paid-in-new', 'new-paid', 'new-waiting'], ['paid-in-new'])
  })

  test(
    'copies every revision of a new operation, and none of a known one, however often it runs',
    { tags: 'full' },
    async () => {
      const [oldJournal, newJournal] = [open(), open('other')]
      const known = sampleEntry({ operationId: 'known', state: 'succeeded', namedAtMs: 1000 })
      await oldJournal.insert(known, [])
      for (const operationId of ['known', 'new']) {
        const declined = sampleEntry({ operationId, state: 'rejected' })
        await newJournal.insert(declined, [])
        await newJournal.insert(sampleEntry({ operationId, revision: 2 }), [declined])
      }

      expect(await copyNewOperations(newJournal, oldJournal), 'first run').toHaveLength(2)
      expect(await copyNewOperations(newJournal, oldJournal), 'second run').toHaveLength(2)

      expect(await oldJournal.history(known)).toEqual([known])
      expect(await oldJournal.history({ ...known, operationId: 'new' })).toHaveLength(2)
    },
  )

  test('the merged inbox repeats no request, and has only unfinished events due', async () => {
    const handled: string[] = []
    const receive = (schema: string, key: string) => {
      const request = new Request('https://shop.example/', { method: 'POST', headers: { 'idempotency-key': key } })
      return createInbox({ pool, schema }).once(request, { account: 'ada' }, () => ({ id: handled.push(key) }))
    }
    const storeEvents = (schema: string, done: string, waiting: string[]) =>
      pool.query(
        `INSERT INTO ${schema}.billonce_events (source, account, id, event, done_at)
          SELECT 'mail', 'shop', id, '{}', CASE id WHEN $1 THEN now() END FROM unnest($2::text[]) AS id`,
        [done, [done, ...waiting]],
      )
    await receive('billonce', 'old')
    await receive('other', 'new')
    await storeEvents('billonce', 'done-in-old', ['done-in-new'])
    await storeEvents('other', 'done-in-new', ['done-in-old', 'waiting'])
    expectWarning()

    const { code } = blocksOf(textOf('docs/production/runbooks.md'), 'sql').find((block) =>
      block.code.includes('old_schema'),
    )!
    await pool.query(code.replaceAll('old_schema', 'billonce').replaceAll('new_schema', 'other'))
    for (const key of ['old', 'new']) await receive('billonce', key)

    const due = await pool.query('SELECT id FROM billonce.billonce_events WHERE done_at IS NULL')
    expect(due.rows).toEqual([{ id: 'waiting' }])
    expect(handled).toEqual(['old', 'new'])
  })

  test("repeating the new ledger's calls on the old one counts each once", async () => {
    const oldLedger = createCredits({ pool, schema: 'billonce' })
    const newLedger = createCredits({ pool, schema: 'other' })
    for (const ledger of [oldLedger, newLedger]) await ledger.grant('ada', 100, { operationId: 'pack-1' })
    await newLedger.grant('ada', 20, { operationId: 'pack-2' })
    await newLedger.consume('ada', 3, { operationId: 'job-1' })
    expectWarning()

    for (const { amount, operationId } of (await newLedger.history('ada')).entries.toReversed())
      await oldLedger[amount > 0 ? 'grant' : 'consume']('ada', Math.abs(amount), { operationId })

    expect(await oldLedger.balance('ada')).toMatchObject({ available: 117 })
  })
})

test.each(
  casesOfRun([
    ['schema', 'ALTER SCHEMA billonce RENAME TO other', 'ALTER SCHEMA other RENAME TO billonce'],
    [
      'table',
      'ALTER TABLE billonce.billonce_entries RENAME TO renamed',
      'ALTER TABLE billonce.renamed RENAME TO billonce_entries',
    ],
  ]),
)('a renamed %s is moved back', { tags: 'full' }, async (_name, rename, moveBack) => {
  const running = open()
  await shop.pay('paid', running)
  await shop.queue('waiting')

  await pool.query(rename)
  await expect(shop.pay('new', running)).rejects.toThrow('move it back')

  await pool.query(moveBack)
  await shop.pay('new')
  await shop.expectBilledOnce(['paid', 'waiting', 'new'])
})

test('a dropped schema is restored, and its waiting writes are looked up', { tags: 'full' }, async () => {
  const running = open()
  await shop.pay('paid', running)
  for (const order of ['waiting', 'paid-since']) await shop.queue(order)
  await copyNewOperations(running, open('other'))
  await shop.pay('paid-since')

  await pool.query('DROP SCHEMA billonce CASCADE')
  await expectRepairAdvice(shop.pay('paid', running))
  await expectRepairAdvice(shop.pay('paid', openRestricted()))
  await expectRepairAdvice(shop.pay('paid', postgresJournal({ pool, schema: 'billonce', migrate: false })))

  await copyNewOperations(open('other'), open())
  await shop.recordBilled()
  await shop.expectBilledOnce(['paid', 'waiting', 'paid-since'], ['paid-since'])
})

describe('the privileges that the error names are sufficient', { tags: 'full' }, () => {
  async function readPrivileges(pattern: RegExp): Promise<string | undefined> {
    const message = await shop.pay('new', openRestricted()).catch(String)
    return String(message).match(pattern)?.join()
  }

  beforeEach(() => {
    shop = new RepairShop(openRestricted)
  })

  test('to use the tables', async () => {
    await shop.pay('paid', open())
    await shop.queue('waiting', open())

    const onTables = await readPrivileges(/SELECT|INSERT|UPDATE|DELETE/g)
    const onSchema = await readPrivileges(/USAGE/g)
    await pool.query(`GRANT ${onTables} ON ALL TABLES IN SCHEMA billonce TO ${ROLE}`)
    await pool.query(`GRANT ${onSchema} ON SCHEMA billonce TO ${ROLE}`)

    await shop.pay('new')
    await shop.expectBilledOnce(['paid', 'waiting', 'new'])
  })

  test('to create the tables', async () => {
    const onSchema = await readPrivileges(/USAGE|CREATE/g)
    await pool.query(`CREATE SCHEMA billonce; GRANT ${onSchema} ON SCHEMA billonce TO ${ROLE}`)

    await shop.pay('new')
    await shop.expectBilledOnce(['new'])
  })
})
