/** A database for a test file, and a ledger with a schema of its own for each test. */
import { createCredits, listActivity } from 'billonce/credits'
import type { CreditEntry, Credits, Hold, HoldResult } from 'billonce/credits'
import pg from 'pg'
import { afterAll, beforeAll, expect, onTestFinished, vi } from 'vitest'
import type { PostgresServer } from '../../support/postgres.ts'

/** Part of the statement that writes on the pool. */
export const WRITE = 'credit_write"($1'

export function useLedgers(createDatabase: () => Promise<PostgresServer>) {
  vi.setConfig({ testTimeout: 60_000, hookTimeout: 60_000 })
  let server: PostgresServer
  let count = 0
  beforeAll(async () => void (server = await createDatabase()))
  afterAll(async () => await server.stop())
  const openPool = (config: pg.PoolConfig = {}): pg.Pool => {
    const pool = new pg.Pool({ connectionString: server.url, ...config })
    onTestFinished(() => pool.end())
    return pool
  }
  const setUp = (config: pg.PoolConfig = {}, schema = `ledger_${++count}`) => {
    const pool = openPool(config)
    const errors: unknown[] = []
    const credits = createCredits({ pool, schema, onError: (error) => errors.push(error) })
    return { credits, pool, schema, errors }
  }
  return { setUp, openPool, getServer: () => server }
}

export function expectHeld(result: HoldResult): Hold {
  return result.status === 'held' ? result : expect.fail(`The hold is ${result.status}.`)
}

/** Runs jobs that end in every way on the account `ada`. Returns the rows that {@link readActivity} must give. */
export async function runEveryKindOfJob(credits: Credits): Promise<string[]> {
  const hold = async (operationId: string, timeoutMs?: number) =>
    expectHeld(await credits.hold('ada', 1000, { operationId, timeoutMs }))
  await credits.grant('ada', 9000, { operationId: 'answer' })
  const answer = await hold('answer')
  for (const operationId of ['retried', 'refunded']) {
    const broken = await hold(operationId)
    broken.report(3)
    await broken.close()
  }
  await credits.consume('ada', 7, { operationId: 'fixed' })
  await (await hold('failed')).release()
  const late = await hold('late')
  await late.release()
  await hold('late')
  await late.settle(9)
  for (const operationId of ['retried', 'refunded']) await (await hold(operationId)).settle(20)
  await answer.settle(58)
  for (const operationId of ['refunded', 'unknown']) await credits.refund('ada', { operationId })
  await credits.revoke('ada', { operationId: 'dispute', grant: 'answer', amount: 100 })
  await hold('running')
  await hold('dead', 1)
  await expect.poll(() => credits.balance('ada')).toMatchObject({ held: 1000 })
  return [
    'answer grant 9,000',
    'answer settled -58',
    'retried settled -23',
    'refunded refunded -23',
    'fixed settled -7',
    'failed released 0',
    'late settled -9',
    'refunded refund 23',
    'dispute revoke -100',
    'running open -1,000',
    'dead timed-out 0',
  ]
}

/** The whole activity, oldest first. Fails unless it explains the balance, in full pages. */
export async function readActivity(credits: Credits, account: string, limit: number): Promise<string[]> {
  let page = await listActivity(credits, account, { limit })
  const rows = [...page.rows]
  while (page.next !== undefined) {
    expect(page.rows).toHaveLength(limit)
    page = await listActivity(credits, account, { limit, before: page.next })
    expect(page.rows).not.toEqual([])
    rows.push(...page.rows)
  }
  expect(rows.reduce((sum, { amount }) => sum + amount, 0)).toBe((await credits.balance(account)).available)
  return rows
    .toReversed()
    .map((row) => `${row.operationId} ${row.status ?? row.kind} ${row.amount.toLocaleString('en')}`)
}

/** The whole history, oldest first. Fails unless it explains the balance. */
export async function readHistory(credits: Pick<Credits, 'history' | 'balance'>, account: string, limit = 1000) {
  const entries: CreditEntry[] = []
  let before: number | undefined
  do {
    const page = await credits.history(account, { limit, before })
    entries.unshift(...page.entries.toReversed())
    before = page.next
  } while (before !== undefined)
  let sum = 0
  expect(entries.map(({ id, balance }) => [id, balance])).toEqual(
    entries.map(({ amount }, index) => [index + 1, (sum += amount)]),
  )
  expect((await credits.balance(account)).available).toBe(sum)
  return entries
}
