/**
 * Compares `consume`, and `hold` with `settle`, with one statement written by hand: a guarded UPDATE and an INSERT
 * under a unique index. Then compares an account that has a million entries with a new one. Starts its own PostgreSQL
 * server unless BILLONCE_TEST_POSTGRES is set.
 */
import assert from 'node:assert/strict'
import { createCredits } from 'billonce/credits'
import pg from 'pg'
import { newDatabase } from '../test/support/postgres.ts'
import { median, progress, ratios, report } from './report.ts'
import { firstRound, roundsOr, sized } from './size.ts'

const ROUNDS = roundsOr(15)
const RUN_MS = sized(300, 30)
const ENTRIES = sized(1_000_000, 1000)
const GRANT = 1_000_000_000
const accounts = Array.from({ length: 1000 }, (_, index) => `account-${index}`)

type Spend = (account: string, operationId: string) => Promise<unknown>

const server = await newDatabase()
const pool = new pg.Pool({ connectionString: server.url })
const credits = createCredits({ pool, schema: 'billonce' })
let calls = 0

const byHand: Spend = (account, operationId) =>
  pool.query(
    `WITH taken AS (UPDATE balances SET credits = credits - $3 WHERE account = $1 AND credits >= $3 RETURNING credits)
    INSERT INTO debits SELECT $1, $2, $3, credits FROM taken RETURNING balance`,
    [account, operationId, 1],
  )
const consume: Spend = (account, operationId) => credits.consume(account, 1, { operationId })
const holdAndSettle: Spend = async (account, operationId) => {
  const hold = await credits.hold(account, 8, { operationId })
  assert.equal(hold.status, 'held')
  await hold.settle(1)
}

/** @returns calls a second */
async function measure(spend: Spend, callers: number, among: readonly string[]): Promise<number> {
  const [began, callsBefore] = [performance.now(), calls]
  const call = async (): Promise<void> => {
    while (performance.now() - began < RUN_MS) await spend(String(among[++calls % among.length]), crypto.randomUUID())
  }
  await Promise.all(Array.from({ length: callers }, call))
  return ((calls - callsBefore) / (performance.now() - began)) * 1000
}

/** Runs the contenders in turn, so that they meet the same noise. The first round warms up. */
async function compare(name: string, contenders: readonly (() => Promise<number>)[]): Promise<number[][]> {
  const rates = contenders.map((): number[] => [])
  for (let round = firstRound; round <= ROUNDS; round += 1) {
    progress(`${name}: round ${round} of ${ROUNDS}`)
    for (const [index, run] of contenders.entries()) {
      const rate = await run()
      if (round > 0) rates[index]?.push(rate)
    }
  }
  return rates
}

/** Copies the rows of one real `consume`, because a million calls would take too long. */
async function fillAccount(account: string): Promise<void> {
  progress(`writing ${ENTRIES} entries`)
  await credits.grant(account, GRANT + 1, { operationId: 'pack' })
  await consume(account, 'first')
  const copies = `generate_series(1, ${ENTRIES}) AS nr WHERE account = '${account}'`
  await pool.query(`
    INSERT INTO billonce.billonce_credit_operations SELECT account, 'debit:' || md5(nr::text)::uuid, state
      FROM billonce.billonce_credit_operations, ${copies} AND key = 'debit:first' ORDER BY md5(nr::text) COLLATE "C";
    INSERT INTO billonce.billonce_credit_entries SELECT account, id + nr, kind, 0, balance, md5(nr::text), description, at, write_id
      FROM billonce.billonce_credit_entries, ${copies} AND id = 2;
    UPDATE billonce.billonce_credit_accounts SET state = state::jsonb || '{"entryCount":${ENTRIES + 2}}' WHERE account = '${account}';
    ANALYZE`)
}

try {
  await pool.query(`CREATE TABLE balances (account text PRIMARY KEY, credits bigint NOT NULL);
    CREATE TABLE debits (account text, id text, amount bigint, balance bigint, PRIMARY KEY (account, id))`)
  await pool.query('INSERT INTO balances SELECT unnest($1::text[]), $2', [accounts, GRANT])
  await Promise.all([...accounts, 'new'].map((account) => credits.grant(account, GRANT, { operationId: 'pack' })))

  const loads = [
    ['one at a time', 1, accounts],
    ['64 on many accounts', 64, accounts],
    ['64 on one account', 64, accounts.slice(0, 1)],
  ] as const
  const rows: [name: string, ...figures: number[]][] = []
  for (const [name, callers, among] of loads) {
    const contenders = [byHand, consume, holdAndSettle].map((spend) => () => measure(spend, callers, among))
    const [base = [], ...ours] = await compare(name, contenders)
    rows.push([name, ...[base, ...ours].map(median), ...ours.map((rates) => median(ratios(rates, base)))])
  }

  await fillAccount('old')
  const [fresh = [], old = []] = await compare(
    'a long history',
    ['new', 'old'].map((account) => () => measure(consume, 1, [account])),
  )
  progress()

  const balances = await Promise.all([...accounts, 'new', 'old'].map((account) => credits.balance(account)))
  const { rows: debits } = await pool.query<{ count: string }>('SELECT count(*) FROM debits')
  assert.equal(
    balances.reduce((sum, { available }) => sum + GRANT - available, Number(debits[0]?.count)),
    calls,
  )
  const growth = median(ratios(old, fresh))
  report({
    name: 'credits',
    tables: [
      {
        title: 'Operations a second, and their ratio to one statement written by hand',
        head: ['callers', 'by hand', 'consume', 'hold and settle', 'ratio, consume', 'ratio, hold and settle'],
        rows,
      },
      {
        title: 'consume, one at a time: operations a second',
        head: ['', 'new account', `after ${ENTRIES} entries`, 'ratio'],
        rows: [['consume', median(fresh), median(old), growth]],
      },
    ],
    summary: [
      ...rows.map(([name, , , , ratio = Number.NaN]) => ({ name: `${name}: consume / by hand`, measured: ratio })),
      { name: 'consume after a million entries / in a new account', measured: growth },
    ],
  })
} finally {
  await pool.end()
  await server.stop()
}
