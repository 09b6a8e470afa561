/** Earlier releases, loaded from the git history, share the ledger's tables with this version. */
// @module-tag full
import type * as current from 'billonce/credits'
import { createCredits, creditsSql } from 'billonce/credits'
import { postgresJournalSql } from 'billonce/postgres'
import pg from 'pg'
import { beforeAll, beforeEach, expect, onTestFinished, test, vi } from 'vitest'
import { newDatabase } from '../../support/postgres.ts'
import { hasReleases, loadRelease } from '../../support/releases.ts'
import { expectHeld, readActivity, readHistory, runEveryKindOfJob, useLedgers, WRITE } from './set-up.ts'

const ledgers = useLedgers(newDatabase)
const isAvailable = hasReleases()
let release: Pick<typeof current, 'createCredits' | 'creditsSql'>

beforeAll(async () => {
  if (isAvailable) release = await loadRelease('0.5.0', 'billonce/credits')
})
beforeEach(({ skip }) => skip(!isAvailable, 'This clone lacks the released commits.'))

/** Both versions, on tables that 0.5.0 has created. */
async function setUp(config?: pg.PoolConfig) {
  const { credits, schema } = ledgers.setUp(config)
  const pool = ledgers.openPool()
  await pool.query(release.creditsSql({ schema }))
  const query = vi.spyOn(pg.Client.prototype, 'query')
  onTestFinished(() => query.mockRestore())
  const hasSent = (part: string): boolean => query.mock.calls.some(([text]) => text.includes(part))
  return { credits, old: release.createCredits({ pool, schema }), pool, schema, hasSent }
}

test('lists the costs of the jobs that 0.5.0 has stored', async () => {
  const { credits, old } = await setUp()
  const expected = await runEveryKindOfJob(old)
  for (const limit of [1, 3, 50]) expect(await readActivity(credits, 'ada', limit)).toEqual(expected)
})

test('both spend one account at once, each operation once, while this version adds its procedures', async () => {
  const { credits, old, hasSent } = await setUp()

  await old.grant('ada', 30, { operationId: 'pack' })
  const spend = async (ledger: current.Credits): Promise<number> => {
    let count = 0
    for (let nr = 0; nr < 40; nr += 1) {
      const result = await ledger.consume('ada', 1, { operationId: `job-${nr}` })
      if (result.status === 'consumed' && !result.isRepeat) count += 1
    }
    return count
  }
  const [ours, theirs] = await Promise.all([spend(credits), spend(old)])
  expect(ours + theirs).toBe(30)

  await credits.grant('ada', 0, { operationId: 'empty' })
  expect(await readHistory(old, 'ada')).toEqual(await readHistory(credits, 'ada'))
  expect(hasSent(WRITE)).toBe(true)
})

test("each ends, retries and refunds the other's holds, also one of 0", async () => {
  const { credits, old } = await setUp()

  await credits.grant('ada', 30, { operationId: 'pack' })
  for (const [first, second, operationId, max] of [
    [credits, old, 'a', 0],
    [old, credits, 'b', 8],
  ] as const) {
    await second.release(expectHeld(await first.hold('ada', max, { operationId })).id)
    await first.settle(expectHeld(await second.hold('ada', 8, { operationId })).id, 5)
    await second.refund('ada', { operationId })
  }
  expect(await readActivity(credits, 'ada', 1)).toEqual([
    'pack grant 30',
    'a refunded -5',
    'a refund 5',
    'b refunded -5',
    'b refund 5',
  ])
})

test("the SQL fixes the search_path of 0.6.0's procedures, which both versions call before and after", async () => {
  const { pool, schema, hasSent } = await setUp()
  type Exports = typeof current & { postgresJournalSql: typeof postgresJournalSql }

  const old = await loadRelease<Exports>('0.6.0', 'billonce/credits', 'billonce/postgres')
  for (const sql of [old, { creditsSql, postgresJournalSql }]) {
    await pool.query(sql.creditsSql({ schema }) + sql.postgresJournalSql({ schema }))
    for (const create of [old.createCredits, createCredits]) {
      vi.clearAllMocks()
      await create({ pool, schema }).grant('ada', 5, { operationId: crypto.randomUUID() })
      expect(hasSent(WRITE)).toBe(true)
      expect(hasSent('INSERT')).toBe(false)
    }
  }
  const { rows } = await pool.query('SELECT proconfig FROM pg_proc WHERE pronamespace = $1::regnamespace', [schema])
  expect(rows.map(({ proconfig }) => proconfig.includes('search_path="$user", public'))).toEqual([
    true,
    true,
    true,
    true,
  ])
})

test('a role that may not create procedures works, and does not try', async () => {
  const role = `no_procedures_${process.pid}`
  const { credits, pool, schema, hasSent } = await setUp({ options: `-c role=${role}` })
  await pool.query(`CREATE ROLE ${role}; GRANT USAGE ON SCHEMA ${schema} TO ${role};
    GRANT SELECT, INSERT, UPDATE ON ALL TABLES IN SCHEMA ${schema} TO ${role}`)
  onTestFinished(async () => void (await pool.query(`DROP OWNED BY ${role}; DROP ROLE ${role}`)))
  expect(await credits.grant('ada', 5, { operationId: 'pack' })).toMatchObject({ balance: 5 })
  expect(hasSent('PROCEDURE')).toBe(false)
})

test('works although the procedures cannot be created', async () => {
  const { credits, pool, schema } = await setUp()
  await pool.query(`CREATE FUNCTION ${schema}.billonce_credit_read(text, text) RETURNS int LANGUAGE sql AS 'SELECT 1'`)
  expect(await credits.grant('ada', 5, { operationId: 'pack' })).toMatchObject({ balance: 5 })
})
