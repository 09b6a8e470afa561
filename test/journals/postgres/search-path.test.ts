/** The `search_path` of the journal's and the ledger's procedures, and what `pg_dump` makes of it. */
// @module-tag full
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { createCredits, creditsSql } from 'billonce/credits'
import { migratePostgresJournal, postgresJournal, postgresJournalSql } from 'billonce/postgres'
import pg from 'pg'
import { beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { findServer, isOurServer, newDatabase } from '../../support/postgres.ts'
import { hasReleases, loadRelease } from '../../support/releases.ts'

vi.setConfig({ testTimeout: 60_000, hookTimeout: 60_000 })

const current = { creditsSql, postgresJournalSql }
/** Every file of `pg_dump` begins with this, and so does a baseline migration that was made from one. */
const BASELINE = "SELECT pg_catalog.set_config('search_path', '', false);"
const DEFAULT_PATH = '"$user", public'
let schemas = 0

async function setUp() {
  const database = await newDatabase()
  onTestFinished(() => database.stop())
  const warn = vi.spyOn(console, 'warn').mockImplementation(() => {})
  onTestFinished(() => warn.mockRestore())
  const schema = `billonce_${++schemas}`
  const openPool = (options?: string): pg.Pool => {
    const pool = new pg.Pool({ connectionString: database.url, max: 1, options })
    onTestFinished(() => pool.end())
    return pool
  }
  const pool = openPool()
  return {
    pool,
    schema,
    warn,
    openPool,
    /** Returns the session that ran the migrations. */
    migrate: async (before: string, { release = current, options = '', after = '' } = {}) => {
      const session = openPool(options)
      await session.query(before + release.postgresJournalSql({ schema }) + release.creditsSql({ schema }) + after)
      return session
    },
    listPaths: async (): Promise<string[]> => {
      const sql = 'SELECT proconfig[2] AS path FROM pg_proc WHERE pronamespace = $1::regnamespace ORDER BY proname'
      return (await pool.query(sql, [schema])).rows.map(({ path }) => path.replace('search_path=', ''))
    },
    /** Restores a dump into an empty database, and returns the error of `pg_restore`, if any. */
    backUpAndRestore: async (): Promise<string> => {
      const target = await newDatabase()
      onTestFinished(() => target.stop())
      const bin = findServer() ?? ''
      const dump = spawnSync(join(bin, 'pg_dump'), ['--format=custom', database.url])
      const args = ['--single-transaction', '--dbname', target.url]
      const restore = spawnSync(join(bin, 'pg_restore'), args, { input: dump.stdout, encoding: 'utf8' })
      return restore.status === 0 ? '' : `failed: ${restore.stderr}`
    },
  }
}

// The tools of this machine may be older than an external server.
describe.runIf(isOurServer)('a migration', () => {
  test.each([
    ['after a baseline', BASELINE, '', DEFAULT_PATH],
    ["after a baseline, with the role's own path", BASELINE, '-c search_path=app,public', 'app,public'],
    ['of a role whose path is empty', '', '-c search_path=', '""'],
    ['with a path of spaces', "SELECT set_config('search_path', ' ', false);", '-c search_path=\\ ', '""'],
    ['with a path of its own', 'SET search_path = "My App", pg_catalog;', '', '"My App", pg_catalog'],
  ])('%s leaves a database whose backup restores', async (_, before, options, path) => {
    const { migrate, listPaths, backUpAndRestore } = await setUp()
    await migrate(before, { options })
    expect(await backUpAndRestore()).toBe('')
    expect(await listPaths()).toEqual([path, path, path, path])
  })

  test("keeps the session's empty path, in its transaction and afterwards", async () => {
    const { migrate } = await setUp()
    const after = "CREATE TABLE public.seen AS SELECT current_setting('search_path') AS during"
    const session = await migrate(BASELINE, { after })
    const { rows } = await session.query("SELECT during, current_setting('search_path') AS later FROM public.seen")
    expect(rows).toEqual([{ during: '', later: '' }])
  })

  test("after a baseline lets a user's triggers find her tables", async () => {
    const { migrate, pool, schema, warn } = await setUp()

    await migrate(BASELINE)
    await pool.query(`CREATE TABLE audit (statement text);
      CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO audit VALUES (current_query()); RETURN NULL; END';
      CREATE TRIGGER audit AFTER INSERT ON ${schema}.billonce_entries FOR EACH ROW EXECUTE FUNCTION audit();
      CREATE TRIGGER audit AFTER INSERT ON ${schema}.billonce_credit_entries FOR EACH ROW EXECUTE FUNCTION audit()`)
    await postgresJournal({ pool, schema, allowFsyncOff: true }).insert(sampleEntry(), [])
    await createCredits({ pool, schema }).grant('ada', 5, { operationId: 'pack' })
    const { rows } = await pool.query('SELECT left(statement, 4) AS verb FROM audit')
    expect(rows).toEqual([{ verb: 'CALL' }, { verb: 'CALL' }])
    expect(warn).not.toHaveBeenCalled()
  })
})

describe.runIf(isOurServer && hasReleases())('a database that 0.7.0 migrated after a baseline', () => {
  let release: typeof current
  beforeAll(async () => void (release = await loadRelease('0.7.0', 'billonce/credits', 'billonce/postgres')))

  test('restores only after it is migrated again', async () => {
    const { migrate, backUpAndRestore } = await setUp()
    await migrate(BASELINE, { release })
    expect(await backUpAndRestore()).toContain('syntax error')
    await migrate(BASELINE)
    expect(await backUpAndRestore()).toBe('')
  })

  test("is repaired by the ledger's first call and migratePostgresJournal, without a warning", async () => {
    const { migrate, backUpAndRestore, pool, schema, warn } = await setUp()
    await migrate(BASELINE, { release })
    await createCredits({ pool, schema }).grant('ada', 5, { operationId: 'pack' })
    await migratePostgresJournal(pool, { schema })
    await postgresJournal({ pool, schema, allowFsyncOff: true }).insert(sampleEntry(), [])
    expect(await backUpAndRestore()).toBe('')
    expect(warn).not.toHaveBeenCalled()
  })

  test('works for a role that cannot repair it, and warns once for the journal and once for the ledger', async () => {
    const { migrate, openPool, pool, schema, warn } = await setUp()

    await migrate(BASELINE, { release })
    const role = `search_path_${process.pid}`
    await pool.query(`CREATE ROLE ${role}; GRANT USAGE ON SCHEMA ${schema} TO ${role};
      GRANT SELECT, INSERT, UPDATE ON ALL TABLES IN SCHEMA ${schema} TO ${role}`)
    onTestFinished(async () => void (await pool.query(`DROP OWNED BY ${role}; DROP ROLE ${role}`)))
    const place = { pool: openPool(`-c role=${role}`), schema }
    for (const balance of [5, 10]) {
      await postgresJournal({ ...place, allowFsyncOff: true }).insert(sampleEntry(), [])
      expect(await createCredits(place).grant('ada', 5, { operationId: `pack-${balance}` })).toMatchObject({
        balance,
      })
    }
    expect(warn.mock.calls).toEqual([
      [expect.stringMatching(/cannot be restored.*billonce_insert_one.*postgresJournalSql/)],
      [expect.stringMatching(/cannot be restored.*billonce_credit_read.*creditsSql/)],
    ])
  })
})
