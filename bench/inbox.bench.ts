/**
 * Compares an endpoint that uses the inbox with one that uses a plain transaction on the same pool. Both insert a debit
 * and update a balance. A third endpoint sends only the inbox's SQL, which isolates the database's share. Starts its
 * own PostgreSQL server unless BILLONCE_TEST_POSTGRES is set.
 */
import assert from 'node:assert/strict'
import { createInbox } from 'billonce/inbox'
import type { OnceWork } from 'billonce/inbox'
import pg from 'pg'
import { newDatabase } from '../test/support/postgres.ts'
import { median, progress, ratios, report } from './report.ts'
import { firstRound, roundsOr, sized } from './size.ts'

const ROUNDS = roundsOr(15)
const CALLERS = [1, 8, 64]
const ACCOUNTS = 1000

const server = await newDatabase()
const pool = new pg.Pool({ connectionString: server.url })
await pool.query(`
  CREATE TABLE balances (account text PRIMARY KEY, credits integer NOT NULL);
  CREATE TABLE debits (account text NOT NULL, amount integer NOT NULL);
  INSERT INTO balances SELECT 'account-' || nr, 1000000 FROM generate_series(0, ${ACCOUNTS - 1}) AS nr`)
const inbox = createInbox({ pool, schema: 'billonce' })

type Consume = (request: Request, account: string) => Promise<Response>

const work: OnceWork = async ({ account, body, db }) => {
  const values = [account, body['amount']]
  await db.query('INSERT INTO debits VALUES ($1, $2)', values)
  const sql = 'UPDATE balances SET credits = credits - $2 WHERE account = $1 AND credits >= $2 RETURNING credits'
  const { rows } = await db.query<{ credits: number }>(sql, values)
  return { balance: rows[0]?.credits }
}

/** A transaction whose first and last statements depend on the request's key. */
const between =
  (buildStatements: (key: string) => readonly string[]): Consume =>
  async (request, account) => {
    const [first = '', last = ''] = buildStatements(request.headers.get('idempotency-key') ?? '')
    const body = (await request.json()) as { amount: number }
    const db = await pool.connect()
    try {
      await db.query(first)
      const answer = await work({ account, key: '', operationId: '', db, body })
      await db.query(last)
      return Response.json(answer)
    } finally {
      db.release()
    }
  }

const withInbox: Consume = async (request, account) => await inbox.once(request, { account }, work)

/** A request as an HTTP server would pass it in. */
function newRequest(): Request {
  const body = '{"amount":1}'
  const headers = {
    'idempotency-key': crypto.randomUUID(),
    'content-type': 'application/json',
    'content-length': String(body.length),
  }
  return new Request('http://127.0.0.1/v1/credits/consume', { method: 'POST', headers, body })
}

/** The first and the last statements that the inbox sends for a new key. */
async function inboxStatements(): Promise<(key: string) => readonly string[]> {
  const texts: string[] = []
  const query = (text: string): Promise<pg.QueryResult> => {
    texts.push(text)
    return db.query(text)
  }
  const db = await pool.connect()
  const request = newRequest()
  const watched = createInbox({ pool: { connect: () => Promise.resolve({ query, release() {} }) }, schema: 'billonce' })
  await watched.once(request, { account: 'account-0' }, () => ({ balance: 1 }))
  db.release()
  const parts = texts.slice(-2).map((text) => text.split(request.headers.get('idempotency-key') ?? ''))
  return (key) => parts.map((part) => part.join(key))
}

const subjects: readonly { readonly name: string; readonly consume: Consume; readonly rates: Map<number, number[]> }[] =
  [
    { name: 'bare transaction', consume: between(() => ['BEGIN', 'COMMIT']), rates: new Map() },
    { name: 'inbox', consume: withInbox, rates: new Map() },
    { name: 'its statements alone', consume: between(await inboxStatements()), rates: new Map() },
  ]

try {
  let debits = 0
  // The first round warms up.
  for (let round = firstRound; round <= ROUNDS; round += 1) {
    for (const callers of CALLERS) {
      for (const { name, consume, rates } of subjects) {
        let left = callers === 1 ? sized(100, 10) : sized(2000, 100)
        const requests = left
        debits += requests
        const began = performance.now()
        const call = async (): Promise<void> => {
          while (left > 0) {
            left -= 1
            const { status } = await consume(newRequest(), `account-${left % ACCOUNTS}`)
            if (status !== 200) throw new Error(`The endpoint answered ${status}.`)
          }
        }
        await Promise.all(Array.from({ length: callers }, call))
        const perSecond = (requests / (performance.now() - began)) * 1000
        if (round > 0) rates.set(callers, [...(rates.get(callers) ?? []), perSecond])
        progress(`round ${round} of ${ROUNDS}, ${callers} callers: ${name}`)
      }
    }
  }
  progress()
  const { rows } = await pool.query<{ debits: string; taken: string }>(
    'SELECT (SELECT count(*) FROM debits) AS debits, sum(1000000 - credits) AS taken FROM balances',
  )
  assert.deepEqual(rows, [{ debits: String(debits), taken: String(debits) }])
  const [base, subject, statements] = subjects.map(({ rates }) => rates)
  const ratioAt = (callers: number, measured = subject): number =>
    median(ratios(measured?.get(callers) ?? [], base?.get(callers) ?? []))
  report({
    name: 'inbox',
    tables: [
      {
        title: 'Requests a second, and their ratio to the bare transaction',
        head: ['callers', ...subjects.map(({ name }) => name), 'ratio, inbox', 'statements'],
        rows: CALLERS.map((callers) => [
          String(callers),
          ...subjects.map(({ rates }) => median(rates.get(callers) ?? [])),
          ratioAt(callers),
          ratioAt(callers, statements),
        ]),
      },
    ],
    summary: [{ name: '64 callers: inbox / bare transaction', measured: ratioAt(64) }],
  })
} finally {
  await pool.end()
  await server.stop()
}
