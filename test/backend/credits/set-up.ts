/** A database for a test file, and a ledger with a schema of its own for each test. */
import { createCredits } from 'billonce/credits'
import type { CreditEntry, Credits, Hold, HoldResult } from 'billonce/credits'
import pg from 'pg'
import { afterAll, beforeAll, expect, onTestFinished, vi } from 'vitest'
import type { PostgresServer } from '../../support/postgres.ts'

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
