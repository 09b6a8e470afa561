/** What docs/guides/mobile/credits.md adds, in words, to the guide's server. */
import { createCredits } from 'billonce/credits'
import { createInbox, declined } from 'billonce/inbox'
import { blocksOf, readFile } from './markdown.ts'
import { runBlock } from './run-block.ts'
import { authenticate, GUIDE, startTripsServer } from './trips-server.ts'
import type { TripsServer } from './trips-server.ts'

/** The price of the ledger's recipe. */
export const PRICE = 400
const ACCOUNT = 'org_3'

interface Spend {
  readonly metadata: { readonly job: string }
}

interface Report {
  readonly account: string
  readonly job: string
  readonly body: Spend
}

export type SpendsServer = Awaited<ReturnType<typeof startSpendsServer>>

const getAccount = (scope = ''): string => scope.split('/')[1] ?? ''

/** Puts jobs in place of trips. */
const toSpends = (code: string): string =>
  code
    .replace('/v1/reports', '/v1/spend-reports')
    .replaceAll(/(?<!-)\breports\b/g, 'spend_reports')
    .replace('stuck', 'stuck_spends')
    .replaceAll('trips', 'spends')
    .replaceAll('trip', 'job')
    .replaceAll('Trip', 'Spend')

async function addReportsRoute({ app, pool }: TripsServer, bookSpend: (account: string, spend: Spend) => unknown) {
  const scope = { app, pool, authenticate, getAccount, bookSpend }
  return await runBlock<(row: object, fix: object) => unknown>(GUIDE, 'repairTrip', scope, 'repairSpend', toSpends)
}

function readReportsSql(): string {
  return toSpends(blocksOf(readFile(GUIDE), 'sql').find(({ code }) => code.includes('VIEW'))?.code ?? '')
}

/** Follows rule 2 for a page, with tables of its own. */
export async function startSpendsServer() {
  const server = await startTripsServer()
  const { app, pool, select } = server

  async function bookSpend(account: string, { metadata: { job } }: Spend): Promise<{ id: string } | undefined> {
    const db = await pool.connect()
    try {
      await db.query('BEGIN')
      const insert = 'INSERT INTO spends (account, job) VALUES ($1, $2) ON CONFLICT (account, job) DO NOTHING'
      const debit = 'UPDATE wallets SET credits = credits - $2 WHERE account = $1 AND credits >= $2'
      const isRepeat = (await db.query(insert, [account, job])).rowCount === 0
      const isPaid = isRepeat || (await db.query(debit, [account, PRICE])).rowCount === 1
      await db.query(isPaid ? 'COMMIT' : 'ROLLBACK')
      if (isPaid) return { id: job }

      await db.query('DELETE FROM spend_reports WHERE account = $1 AND job = $2', [account, job])
      return undefined
    } finally {
      db.release()
    }
  }

  app.post('/v1/credits/consume', async (c) => {
    const receipt = await bookSpend(getAccount(authenticate(c.req.raw)), await c.req.json())
    return receipt ? c.json(receipt) : c.json({ error: { code: 'no_credits' } }, 402)
  })
  const repairSpend = await addReportsRoute(server, bookSpend)

  return {
    serve: server.serve,
    async reset(): Promise<void> {
      await select(`DROP TABLE IF EXISTS wallets, spends, spend_reports CASCADE;
        CREATE TABLE wallets AS SELECT '${ACCOUNT}' AS account, 0 AS credits;
        CREATE TABLE spends (id serial, account text, job text, UNIQUE (account, job));
        ${readReportsSql()}`)
    },
    topUp: (credits: number) => select(`UPDATE wallets SET credits = credits + ${credits}`),
    getBalance: async (): Promise<number> => (await pool.query('SELECT credits FROM wallets')).rows[0].credits,
    isPaid: async () => (await select('SELECT FROM spends')).length > 0,
    listStuck: () => select('SELECT * FROM stuck_spends'),
    repair: async (row: object) => await repairSpend(row, {}),
    [Symbol.asyncDispose]: server[Symbol.asyncDispose],
  }
}

/** Has the routes of the ledger's recipe instead. The ledger has no table of spends for a view to join. */
export async function startLedgerServer() {
  const server = await startTripsServer()
  const { app, pool, select } = server
  const credits = createCredits({ pool })

  const accountOf = (request: Request): string => getAccount(authenticate(request))
  const scope = { app, pool, credits, accountOf, createInbox, declined }
  await runBlock('docs/recipes/spend-credits-in-an-app.md', 'createInbox', scope, 'undefined')
  await select(readReportsSql().replace(/CREATE VIEW.*/s, ''))
  await addReportsRoute(server, () => undefined)

  return {
    serve: server.serve,
    topUp: (amount: number) => credits.grant(ACCOUNT, amount, { operationId: 'top-up' }),
    getBalance: async () => (await credits.balance(ACCOUNT)).available,
    listStuck: async () => (await pool.query<Report>('SELECT * FROM spend_reports')).rows,
    repair: ({ account, job }: Report) => credits.consume(account, PRICE, { operationId: `app:${job}` }),
    [Symbol.asyncDispose]: server[Symbol.asyncDispose],
  }
}
