/** `listActivity` and `listAccounts` on a real PostgreSQL server. */
import { listAccounts, listActivity } from 'billonce/credits'
import pg from 'pg'
import { expect, onTestFinished, test, vi } from 'vitest'
import { newDatabase } from '../../support/postgres.ts'
import { expectHeld, readActivity, runEveryKindOfJob, useLedgers } from './set-up.ts'

const { setUp } = useLedgers(newDatabase)

test(
  'lists each job once with its cost, in pages of any size, without scanning the history',
  { tags: 'full' },
  async () => {
    const { credits } = setUp()
    const expected = await runEveryKindOfJob(credits)
    const query = vi.spyOn(pg.Client.prototype, 'query')
    onTestFinished(() => query.mockRestore())
    for (const limit of [1, 2, 3, 11, 50]) expect(await readActivity(credits, 'ada', limit)).toEqual(expected)
    expect(query.mock.calls.map(([text]) => text).join()).not.toContain('min(id)')
  },
)

test('takes null as the cursor of the first page', async () => {
  const { credits } = setUp()
  await credits.grant('ada', 10, { operationId: 'pack' })

  expect(await credits.history('ada', { before: null as never })).toMatchObject({ entries: [{ amount: 10 }] })
  expect(await listActivity(credits, 'ada', { before: null as never })).toMatchObject({ rows: [{ amount: 10 }] })
  expect(await listAccounts(credits, { after: null as never })).toMatchObject({ accounts: [{ account: 'ada' }] })
})

test('a job that is retried between two pages keeps its place', async () => {
  const { credits } = setUp()
  const job = { operationId: 'job', description: 'A cat' }

  await expectHeld(await credits.hold('ada', 0, job)).release()

  await credits.grant('ada', 10, { operationId: 'pack' })
  const { next } = await listActivity(credits, 'ada', { limit: 1 })
  await expectHeld(await credits.hold('ada', 8, job)).settle(5)
  expect(await listActivity(credits, 'ada', { before: next })).toEqual({
    rows: [{ ...job, id: 1, kind: 'job', status: 'settled', amount: -5, at: expect.any(Date) }],
    next: undefined,
  })
})

test("lists all accounts in pages, with a dormant account's expiry", async () => {
  const { credits, pool, schema } = setUp()
  expect(await listAccounts(credits)).toEqual({ accounts: [], next: undefined })
  for (const account of ['émile', 'bob', 'Zoe', 'ada']) await credits.grant(account, 10, { operationId: 'pack' })
  await credits.hold('bob', 4, { operationId: 'job' })
  await credits.grant('ada', 500, { operationId: 'plan', expiresAt: new Date(4e12) })
  await pool.query(
    `UPDATE ${schema}.billonce_credit_accounts SET state = replace(state::text, '${4e12}', '${1e12}')::json`,
  )

  const first = await listAccounts({ ...credits }, { limit: 2 })
  const second = await listAccounts(credits, { limit: 2, after: first.next })
  const lines = [...first.accounts, ...second.accounts].map((one) => `${one.account} ${one.available} ${one.held}`)
  expect(lines).toEqual(['Zoe 10 0', 'ada 10 0', 'bob 6 4', 'émile 10 0'])
  expect(second.next).toBeUndefined()
  expect(await readActivity(credits, 'ada', 2)).toEqual(['pack grant 10', 'plan grant 500', 'plan expire -500'])
})

test('imports balances once, as the database returns them', async () => {
  const { credits, pool } = setUp()
  const { rows } = await pool.query(`SELECT * FROM (VALUES ('ada', 70::bigint, now() + '1 day'), ('bob', 0, NULL))
    AS users(id, balance, expires_at)`)
  for (const user of [...rows, ...rows])
    await credits.grant(user.id, user.balance, { operationId: 'import', expiresAt: user.expires_at })
  expect((await listAccounts(credits)).accounts).toMatchObject([{ available: 70 }, { available: 0 }])
})

test('goodwill and monthly free credits are granted once, and count as outstanding while held', async () => {
  const { credits } = setUp()
  const now = new Date()
  const expiresAt = new Date(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() + 1))

  for (const user of ['ada', 'ada', 'bob']) {
    await credits.grant(user, 200, { operationId: 'goodwill:7', description: 'Sorry for the outage' })
    await credits.grant(user, 50, { operationId: `free:${now.toISOString().slice(0, 7)}`, expiresAt })
  }
  await credits.hold('ada', 8, { operationId: 'job' })
  let outstanding = 0
  let after: string | undefined
  do {
    const page = await listAccounts(credits, { after, limit: 1 })
    for (const { available, held } of page.accounts) outstanding += Math.max(0, available + held)
    after = page.next
  } while (after !== undefined)
  expect(outstanding).toBe(500)
})

test('bad input names its field', async () => {
  const { credits } = setUp()
  await expect(listAccounts({} as never)).rejects.toMatchObject({ name: 'InvalidInputError', field: 'credits' })
  await expect(listAccounts(credits, { before: 1 } as never)).rejects.toMatchObject({ field: 'before' })
  await expect(listAccounts(credits, { after: 1 as never })).rejects.toMatchObject({ field: 'after' })
  await expect(listActivity(credits, '')).rejects.toMatchObject({ field: 'account' })
  await expect(listActivity(credits, 'ada', { limit: 1001 })).rejects.toMatchObject({ field: 'limit' })
})
