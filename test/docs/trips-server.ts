/** The server of docs/guides/mobile/offline-apps.md, built from its code blocks, on PostgreSQL. */
import { Hono } from 'hono'
import pg from 'pg'
import { newDatabase } from '../support/postgres.ts'
import { blocksOf, readFile } from './markdown.ts'
import { runBlock } from './run-block.ts'

export const GUIDE = 'docs/guides/mobile/offline-apps.md'

/** The token is the user's name. Ada and Ben work for one organization, and Eve for another. */
export const toScope = (user: string): string => `trips/${user === 'eve' ? 'org_9' : 'org_3'}/${user}/live`

export function authenticate(request: Request): string | undefined {
  const user = /^Bearer (\w+)$/.exec(request.headers.get('authorization') ?? '')?.[1]
  return user && toScope(user)
}

/** @param edit changes the printed code */
export async function startTripsServer(edit?: (code: string) => string) {
  const database = await newDatabase()
  const pool = new pg.Pool({ connectionString: database.url, idleTimeoutMillis: 0 })
  const select = async (sql: string): Promise<object[]> => (await pool.query(sql)).rows
  const createTables = async (): Promise<void> => {
    await pool.query('DROP TABLE IF EXISTS trips, reports CASCADE')
    for (const { code } of blocksOf(readFile(GUIDE), 'sql')) await pool.query(code)
  }
  await createTables()

  const app = new Hono().onError((_error, c) => c.body(null, 500))
  const isBillable = async (_account: string, { customer }: { customer: string }) => customer !== 'cus_unknown'
  const scope = { app, pool, authenticate, isBillable }
  type Repair = (row: object, fix: object) => Promise<unknown>
  const repairTrip = await runBlock<Repair>(GUIDE, ['function bookTrip', 'repairTrip'], scope, 'repairTrip', edit)

  return {
    app,
    pool,
    createTables,
    select,
    serve: async (request: Request): Promise<Response> => await app.fetch(request),
    listTrips: () => select('SELECT account, customer, km::float FROM trips ORDER BY km'),
    listStuck: () => select('SELECT * FROM stuck'),
    repairTrip,
    async repairAll(fix: object = {}): Promise<void> {
      for (const row of await select('SELECT * FROM stuck')) await repairTrip(row, fix)
    },
    async [Symbol.asyncDispose]() {
      await pool.end()
      await database.stop()
    },
  }
}

export type TripsServer = Awaited<ReturnType<typeof startTripsServer>>
