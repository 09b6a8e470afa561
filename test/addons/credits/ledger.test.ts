/** The ledger on a real PostgreSQL server. rules.test.ts covers the rules themselves. */
import { setTimeout as sleep } from 'node:timers/promises'
import { createBillingClient, memoryJournal } from 'billonce'
import { createCredits, creditsSql } from 'billonce/credits'
import { postgresJournal } from 'billonce/postgres'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { getLedgerInternals } from '../../../src/addons/credits/internals.ts'
import { findBouncer, newDatabase, startBouncer, startProxy } from '../../support/postgres.ts'
import { testCreditsInCallbacks } from './callbacks-suite.ts'
import { expectHeld, readHistory, useLedgers, WRITE } from './set-up.ts'

const { setUp, openPool, getServer } = useLedgers(newDatabase)
const id = (operationId: string) => ({ operationId })
const times = <T>(length: number, make: (index: number) => T): T[] => Array.from({ length }, (_, index) => make(index))

/** A ledger that awaits `before` ahead of each statement. */
function interceptLedger(schema: string, before: (text: string) => Promise<unknown> | undefined) {
  const pool = openPool()
  const query = async (text: string, values?: unknown[]) => {
    await before(text)
    return await pool.query(text, values)
  }
  return createCredits({ pool: { connect: () => Promise.resolve({ query, release() {} }) }, schema })
}

test('grants, consumes, holds, refunds and revokes, and explains each in the history', { tags: 'full' }, async () => {
  const { credits } = setUp()
  const expiresAt = new Date(Date.now() + 3_600_000)
  const granted = { status: 'granted', amount: 100, balance: 100, isRepeat: false }
  expect(await credits.grant('ada', 100, { operationId: 'pack', description: 'A pack' })).toEqual(granted)
  await credits.grant('ada', 50, { operationId: 'plan', expiresAt })
  expect(await credits.consume('ada', 10, id('pack'))).toMatchObject({ status: 'consumed', balance: 140 })
  const hold = expectHeld(await credits.hold('ada', 8, { operationId: 'image', description: 'A cat' }))
  expect(await credits.balance('ada')).toEqual({ available: 132, held: 8, nextExpiry: { amount: 32, at: expiresAt } })
  expect(await hold.settle(5)).toEqual({ status: 'settled', cost: 5, balance: 135, isRepeat: false })
  expect(await credits.refund('ada', id('pack'))).toMatchObject({ amount: 10, wasUnknown: false })
  expect(await credits.revoke('ada', { operationId: 'end', grant: 'plan' })).toMatchObject({ amount: 45 })
  expect(await credits.grant('ada', 100, id('pack'))).toEqual({ ...granted, isRepeat: true })

  const entries = await readHistory(credits, 'ada', 2)
  expect(entries.map(({ kind, amount, operationId, description }) => [kind, amount, operationId, description])).toEqual(
    [
      ['grant', 100, 'pack', 'A pack'],
      ['grant', 50, 'plan', undefined],
      ['consume', -10, 'pack', undefined],
      ['hold', -8, 'image', 'A cat'],
      ['settle', 3, 'image', 'A cat'],
      ['refund', 10, 'pack', undefined],
      ['revoke', -45, 'end', undefined],
    ],
  )
  expect(await credits.balance('bob')).toEqual({ available: 0, held: 0, nextExpiry: undefined })
  expect(await credits.history('bob')).toEqual({ entries: [], next: undefined })
})

test('shows timeouts and expiries without a write, as the next call then stores them', { tags: 'full' }, async () => {
  const { credits, pool, schema } = setUp()

  await credits.grant('ada', 5, id('pack'))
  await credits.grant('ada', 20, { operationId: 'plan', expiresAt: new Date(Date.now() + 1000) })
  await credits.hold('ada', 8, { operationId: 'image', timeoutMs: 1000 })
  await sleep(1050)
  const shown = await readHistory(credits, 'ada', 2)
  expect(shown.slice(3).map(({ kind, amount }) => `${kind} ${amount}`)).toEqual([
    'expire -12',
    'timeout 8',
    'expire -8',
  ])
  expect((await pool.query(`SELECT FROM ${schema}.billonce_credit_entries`)).rowCount).toBe(3)
  expect(await credits.revoke('ada', { operationId: 'end', grant: 'plan', amount: 20 })).toMatchObject({ balance: 5 })
  expect((await readHistory(credits, 'ada')).slice(0, -1)).toEqual(shown)
})

test("goes by the database's clock", async () => {
  const { credits } = setUp()
  const expiresAt = new Date(Date.now() + 3_600_000)
  vi.useFakeTimers({ toFake: ['Date'], now: Date.now() + 86_400_000 })
  onTestFinished(() => void vi.useRealTimers())
  expect(await credits.grant('ada', 5, { operationId: 'plan', expiresAt })).toMatchObject({ status: 'granted' })
})

test('close() does not charge a hold that was released by its ID after an invalid cost', async () => {
  const { credits } = setUp()
  await credits.grant('ada', 100, id('pack'))
  const hold = expectHeld(await credits.hold('ada', 10, id('job')))

  await expect(hold.settle(undefined as never)).rejects.toThrow('cost')
  await credits.release(hold.id)

  expect(await hold.close()).toMatchObject({ status: 'released', balance: 100 })
})

test('takes values as databases return them', async () => {
  const { credits } = setUp()
  const grant = (operationId: string, amount: unknown, expiresAt: unknown) =>
    credits.grant('ada', amount as number, { operationId, expiresAt, description: null } as never)

  await grant('pack', '100', null)
  await grant('gift', 1, '9999-12-31T23:59:59Z')
  await grant('plan', 50n, '2099-01-01 01:00:00.123456+01')
  expect(await grant('old', 5, new Date(0))).toMatchObject({ status: 'expired' })
  expect(await grant('pack', 100, null)).toMatchObject({ isRepeat: true })
  expect(await credits.consume('ada', 0, id('free'))).toMatchObject({ status: 'consumed', amount: 0 })
  expect(await expectHeld(await credits.hold('ada', 8, id('a'))).settle('5' as never)).toMatchObject({ cost: 5 })

  const hold = expectHeld(await credits.hold('ada', 8n as never, id('b')))
  await expect(hold.settle(-1)).rejects.toThrow('cost')
  expect(await hold.close()).toMatchObject({ cost: 8, balance: 138 })
  expect((await credits.balance('ada')).nextExpiry).toEqual({ amount: 37, at: new Date('2099-01-01T00:00:00.123Z') })
})

test('keeps any text as text', async () => {
  const { credits } = setUp()
  const text = `$1 ? "a" \\ {b,c} 'd': %41 😀`

  await credits.grant(text, 9, { operationId: text, description: `${text}\0${'😀'.repeat(600)}` })
  const hold = expectHeld(await credits.hold(text, 2, id(text)))
  expect(await credits.settle(hold.id, 1)).toMatchObject({ status: 'settled', balance: 8 })

  const [first] = await readHistory(credits, text)
  expect(first?.operationId).toBe(text)
  expect(first?.description).toHaveLength(1000)
  expect(first?.description?.startsWith(text)).toBe(true)
})

describe('concurrent calls', () => {
  test('twenty holds of 75 against 500 credits give exactly six', { tags: 'full' }, async () => {
    const { credits, schema } = setUp()
    const ledgers = [credits, ...times(4, () => setUp({}, schema).credits)]
    await Promise.all(ledgers.map((ledger) => ledger.grant('ada', 500, id('pack'))))
    const holds = await Promise.all(times(20, (nr) => ledgers[nr % 5]!.hold('ada', 75, id(`job-${nr}`))))
    expect(holds.filter(({ status }) => status === 'held')).toHaveLength(6)
    expect(await credits.balance('ada')).toMatchObject({ available: 50, held: 450 })
  })

  test('the history shows a timeout once, although another call stores it meanwhile', { tags: 'full' }, async () => {
    const { credits, schema } = setUp()

    await credits.grant('ada', 10, id('pack'))
    await credits.hold('ada', 8, { operationId: 'image', timeoutMs: 1 })
    await sleep(5)
    const reader = interceptLedger(schema, (text) =>
      text.includes('BETWEEN') ? credits.grant('ada', 1, id('more')) : undefined,
    )
    expect((await reader.history('ada')).entries.map(({ kind }) => kind)).toEqual(['timeout', 'hold', 'grant'])
  })

  test('a call that loses the race and then fails has taken nothing', async () => {
    const { credits, schema } = setUp()

    await credits.grant('ada', 10, id('pack'))
    let hasLost = false
    const loser = interceptLedger(schema, (text) => {
      if (hasLost) return Promise.reject(Object.assign(new Error('out of memory'), { code: '53200' }))
      hasLost = text.includes(WRITE)
      return hasLost ? credits.consume('ada', 1, id('first')) : undefined
    })
    await expect(loser.consume('ada', 1, id('second'))).rejects.toMatchObject({ sentByThisCall: false })
  })

  test('a rejected call does not affect those that share its write', async () => {
    const { credits } = setUp()

    const results = await Promise.allSettled([
      credits.grant('ada', 10, id('pack')),
      credits.consume('ada', 1, id('a')),
      credits.consume('ada', 2, id('a')),
      credits.consume('ada', 1, id('a')),
      credits.consume('ada', 3, id('b')),
      credits.consume('bob', 3, id('b')),
    ])
    expect(results.slice(1)).toMatchObject([
      { value: { isRepeat: false } },
      { reason: { name: 'OperationConflictError', fields: ['amount'] } },
      { value: { isRepeat: true } },
      { value: { balance: 6 } },
      { value: { status: 'insufficient' } },
    ])
    expect(await readHistory(credits, 'ada')).toHaveLength(3)
  })
})

describe('in a transaction', () => {
  testCreditsInCallbacks(() => {
    const { pool, schema } = setUp()
    return { pool, schema, journal: postgresJournal({ pool, schema }) }
  })

  test("rolls back with it, also as the first call on the pool's only connection", { tags: 'full' }, async () => {
    const { credits, pool } = setUp({ max: 1 })

    const db = await pool.connect()
    await db.query('BEGIN')
    await credits.grant('ada', 10, { operationId: 'lost', db })
    await db.query('ROLLBACK; BEGIN')
    await credits.grant('ada', 7, { operationId: 'kept', db })
    for (const operationId of ['a', 'b', 'c']) await credits.consume('ada', 3, { operationId, db })
    await db.query('COMMIT')
    db.release()
    expect((await readHistory(credits, 'ada')).map(({ amount }) => amount)).toEqual([7, -3, -3])
  })

  test("the internals take a plain client, whatever the ledger's adapter", async () => {
    const { pool, schema } = setUp()
    const credits = createCredits({
      pool,
      schema,
      ormAdapter: { transaction: () => expect.fail(), wrap: () => expect.fail() },
    })

    expect([{}, null].map(getLedgerInternals)).toEqual([undefined, undefined])

    const db = await pool.connect()
    onTestFinished(() => db.release())
    await db.query('BEGIN')
    const ledger = getLedgerInternals({ ...credits })!.within(db)
    expect(await ledger.findGrant('ada', 'pack')).toBeUndefined()

    await ledger.grant('ada', 10, id('pack'))
    await ledger.revoke('ada', { operationId: 'dispute', grant: 'pack', amount: 4 })
    expect(await ledger.findGrant('ada', 'pack')).toMatchObject({ amount: 10, revoked: 4 })

    await ledger.refund('ada', id('dispute'))
    expect(await ledger.findDebit('ada', 'dispute')).toMatchObject({ kind: 'refund' })

    await db.query('ROLLBACK')
    expect(await readHistory(credits, 'ada')).toEqual([])
  })

  test('passes on a serialization failure, which has taken nothing', async () => {
    const { credits, pool } = setUp()

    await credits.grant('ada', 10, id('pack'))
    const db = await pool.connect()
    await db.query('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1')
    await credits.consume('ada', 10, id('first'))
    const error = await credits.consume('ada', 10, { operationId: 'second', db }).catch((thrown: unknown) => thrown)
    db.release(true)
    expect(error).toMatchObject({ cause: { code: '40001' }, sentByThisCall: false })
  })

  test('makes calls for its account wait, and not those for others', { tags: 'full' }, async () => {
    const { credits, pool } = setUp()

    await Promise.all(['ada', 'bob'].map((account) => credits.grant(account, 10, id('pack'))))
    const db = await pool.connect()
    await db.query('BEGIN')
    await credits.consume('ada', 4, { operationId: 'first', db })
    const [ada, bob] = ['ada', 'bob'].map((account) => credits.consume(account, 6, id('outside')))
    expect(await bob).toMatchObject({ status: 'consumed' })

    await credits.consume('ada', 4, { operationId: 'second', db })
    await db.query('COMMIT')
    db.release()
    expect(await ada).toEqual({ status: 'insufficient', balance: 2 })
  })
})

describe('a lost response to the commit', { tags: 'full' }, () => {
  async function setUpBehindProxy() {
    const proxy = await startProxy(getServer())
    onTestFinished(() => proxy.stop())
    const { credits, schema } = setUp({ connectionString: proxy.url })
    const direct = setUp({}, schema).credits
    await credits.grant('ada', 100, id('pack'))
    return { proxy, credits, direct, schema }
  }

  test('is never reported as a repeat or as in progress', async () => {
    const { proxy, credits } = await setUpBehindProxy()
    const lose = <T>(call: () => Promise<T>): Promise<T> => {
      proxy.cutAfter(WRITE, 2)
      return call()
    }
    const isNew = { isRepeat: false }

    expect(await lose(() => credits.grant('ada', 1, id('more')))).toMatchObject(isNew)
    expect(await lose(() => credits.consume('ada', 2, id('job')))).toMatchObject(isNew)

    const hold = expectHeld(await lose(() => credits.hold('ada', 8, id('image'))))
    expect(await lose(() => hold.settle(8))).toMatchObject(isNew)
    expect(await lose(() => credits.refund('ada', id('unseen')))).toMatchObject(isNew)
    expect(proxy.cuts).toBe(10)
    expect((await readHistory(credits, 'ada')).map(({ amount }) => amount)).toEqual([100, 1, -2, -8, 0, 0])
  })

  test.each([
    ['its own write, under later ones', true, 'held'],
    ["another process's write of the same operation", false, 'in-progress'],
  ])('is told apart: %s', async (_, isCommitted, status) => {
    const { direct, schema } = await setUpBehindProxy()
    const real = openPool()
    let isLost = false
    const connect = async () => {
      const client = await real.connect()
      const query = async (text: string, values?: unknown[]) => {
        if (isLost || !text.includes(WRITE)) return await client.query(text, values)
        isLost = true
        if (isCommitted) await client.query(text, values)
        await direct.hold('ada', 8, id('image'))
        await direct.consume('ada', 1, id('later'))
        throw new Error('Connection terminated unexpectedly')
      }
      return { query, release: () => client.release() }
    }

    expect((await createCredits({ pool: { connect }, schema }).hold('ada', 8, id('image'))).status).toBe(status)
    expect(await direct.balance('ada')).toMatchObject({ available: 91, held: 8 })
  })

  test('throws if it cannot find out, and says that a repeat is safe', async () => {
    const { proxy, credits, direct } = await setUpBehindProxy()
    proxy.cutAfter(WRITE, Infinity)

    await expect(credits.consume('ada', 2, id('job'))).rejects.toMatchObject({
      name: 'JournalUnavailableError',
      sentByThisCall: true,
      message: expect.stringMatching(/not known whether.*safe to repeat/),
    })
    expect(await direct.consume('ada', 2, id('job'))).toMatchObject({ isRepeat: true, balance: 98 })
  })

  test('is found out after a response that never comes', async () => {
    const { proxy, credits, direct } = await setUpBehindProxy()
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'], shouldAdvanceTime: true })
    onTestFinished(() => void vi.useRealTimers())
    proxy.swallowAfter(WRITE)
    const consuming = credits.consume('ada', 2, id('job'))

    while ((await direct.balance('ada')).available === 100) await sleep(10)
    vi.advanceTimersByTime(10_000)
    expect(await consuming).toMatchObject({ isRepeat: false, balance: 98 })
  })
})

describe('errors', () => {
  const NOTHING = expect.stringContaining('took and added no credits')

  test('bad input names its field, and changes nothing', async () => {
    const { credits } = setUp()

    await credits.grant('ada', Number.MAX_SAFE_INTEGER, id('pack'))
    const cases: [field: string, call: Promise<unknown>][] = [
      ...([-1, 1.5, Number.NaN, 2 ** 53, '', ' 1', '1e3', '-1', '1.5', 2n ** 53n, null] as number[]).flatMap(
        (amount): typeof cases => [
          ['amount', credits.grant('bob', amount, id('a'))],
          ['amount', credits.consume('ada', amount, id('a'))],
          ['max', credits.hold('ada', amount, id('a'))],
          ['amount', credits.revoke('ada', { operationId: 'a', grant: 'pack', amount })],
        ],
      ),
      ['amount', credits.grant('ada', 1, id('too-much'))],
      ['account', credits.consume('', 1, id('a'))],
      ['account', credits.balance('')],
      ['operationId', credits.consume('ada', 1, id('image:undefined'))],
      ['expiresAt', credits.grant('bob', 1, { operationId: 'a', expiresAt: new Date(Number.NaN) })],
      ...([new Date(1_800_000_000), '2099-01-01T00:00:00', 4e12] as Date[]).map((expiresAt): (typeof cases)[0] => [
        'expiresAt',
        credits.grant('bob', 1, { operationId: 'a', expiresAt }),
      ]),
      ['expires', credits.grant('bob', 1, { operationId: 'a', expires: new Date() } as never)],
      ['db', credits.hold('ada', 1, { operationId: 'a', db: {} } as never)],
      ['db', credits.consume('ada', 1, { operationId: 'a', db: {} as never })],
      ['timeoutMs', credits.hold('ada', 1, { operationId: 'a', timeoutMs: 0 })],
      ['holdId', credits.release('%:a:0')],
      ['cost', credits.settle('ada:a:0', -1)],
      ['limit', credits.history('ada', { limit: 0 })],
    ]
    const errors = await Promise.all(cases.map(([, call]) => call.catch((error: unknown) => error)))
    expect(errors).toMatchObject(cases.map(([field]) => ({ name: 'InvalidInputError', field, message: NOTHING })))
    expect(errors.join()).not.toContain('minor')
    await expect(credits.settle('ada:a:0', 1)).rejects.toMatchObject({ name: 'NotFoundError', message: NOTHING })
    expect(await readHistory(credits, 'ada')).toMatchObject([{}])
    expect(await readHistory(credits, 'bob')).toEqual([])
  })

  test('consumeCredits asks for credits, not minor units', async () => {
    await using billing = createBillingClient({ baseUrl: 'https://api.test', scope: 'ada', journal: memoryJournal() })
    await expect(billing.consumeCredits({ amount: 0.5 }, id('a'))).rejects.toThrow('a whole number of credits')
  })

  test('a database that is down has taken nothing, and works again later', { tags: 'full' }, async () => {
    const { pool, schema } = setUp()
    let isDown = true
    const connect = () => (isDown ? Promise.reject(new Error('connect ECONNREFUSED')) : pool.connect())
    const credits = createCredits({ pool: { connect }, schema })
    const error = { name: 'JournalUnavailableError', fault: 'unavailable', sentByThisCall: false, message: NOTHING }

    await expect(credits.grant('ada', 1, id('a'))).rejects.toMatchObject(error)

    isDown = false
    expect(await credits.grant('ada', 1, id('a'))).toMatchObject({ isRepeat: false })
  })

  test(
    'close completes a settlement that the database has failed, so that a retry does not pay again',
    { tags: 'full' },
    async () => {
      const { pool, schema } = setUp()
      let isDown = false
      const connect = () => (isDown ? Promise.reject(new Error('connect ECONNREFUSED')) : pool.connect())
      const credits = createCredits({ pool: { connect }, schema })

      await credits.grant('ada', 100, id('pack'))
      const hold = expectHeld(await credits.hold('ada', 8, id('image')))
      isDown = true
      await expect(hold.settle(5)).rejects.toMatchObject({ name: 'JournalUnavailableError' })

      isDown = false
      expect(await hold.close()).toMatchObject({ status: 'settled', cost: 5, balance: 95 })
      expect(await credits.hold('ada', 8, id('image'))).toEqual({ status: 'settled', cost: 5 })
    },
  )

  test('an email address is an account, whatever words it has', async () => {
    const { credits } = setUp()
    expect(await credits.grant('user:anna.null@example.com', 1, id('pack'))).toMatchObject({ balance: 1 })
    await expect(credits.balance('user:null')).rejects.toMatchObject({ field: 'account' })
  })

  test('a write that the database rejects has taken nothing', async () => {
    const { credits, pool, schema } = setUp()
    await credits.grant('ada', 10, id('pack'))
    await pool.query(`ALTER TABLE ${schema}.billonce_credit_entries ADD CHECK (amount > 0)`)
    await expect(credits.consume('ada', 1, id('a'))).rejects.toMatchObject({ sentByThisCall: false, message: NOTHING })
    expect(await readHistory(credits, 'ada')).toHaveLength(1)
  })

  test('an account of a newer format is left unchanged', async () => {
    const { credits, pool, schema } = setUp()
    await credits.grant('ada', 10, id('pack'))
    await pool.query(`UPDATE ${schema}.billonce_credit_accounts SET state = '{"format":2}'`)
    const [ada, bob] = await Promise.allSettled(['ada', 'bob'].map((account) => credits.grant(account, 1, id('a'))))
    expect(ada).toMatchObject({ reason: { fault: 'newer-format' } })
    expect(bob).toMatchObject({ value: { balance: 1 } })
  })
})

describe('hosting', () => {
  test('a role that may not create tables is told of creditsSql, and then works', async () => {
    const admin = openPool()
    const role = `credits_${process.pid}`

    await admin.query(`CREATE ROLE ${role}`)
    onTestFinished(async () => void (await admin.query(`DROP OWNED BY ${role}; DROP ROLE ${role}`)))
    const { credits, schema } = setUp({ options: `-c role=${role}` })
    await expect(credits.grant('ada', 1, id('a'))).rejects.toThrow('creditsSql()')

    await admin.query(`${creditsSql({ schema })}${creditsSql({ schema })} GRANT USAGE ON SCHEMA ${schema} TO ${role};
      GRANT SELECT, INSERT, UPDATE ON ALL TABLES IN SCHEMA ${schema} TO ${role}`)
    expect(await credits.grant('ada', 1, id('a'))).toMatchObject({ balance: 1 })
  })

  test('keeps working after its procedures were dropped', async () => {
    const { credits, pool, schema } = setUp()
    await credits.grant('ada', 1, id('a'))
    await pool.query(`DROP PROCEDURE ${schema}.billonce_credit_read, ${schema}.billonce_credit_write`)
    expect(await credits.grant('ada', 1, id('b'))).toMatchObject({ balance: 2, isRepeat: false })
  })

  test('commits durably although the session does not', async () => {
    const { credits, pool, schema } = setUp({ options: '-c synchronous_commit=off' })
    await credits.balance('ada')
    await pool.query(
      `ALTER TABLE ${schema}.billonce_credit_entries ADD CHECK (current_setting('synchronous_commit') = 'on')`,
    )
    expect(await credits.grant('ada', 1, id('a'))).toMatchObject({ balance: 1 })
  })

  test.skipIf(!findBouncer())('works behind PgBouncer in transaction mode', { tags: 'full' }, async () => {
    const bouncer = await startBouncer(getServer())
    onTestFinished(() => bouncer.stop())
    const { credits } = setUp({ connectionString: bouncer.url })
    await Promise.all(times(8, (nr) => credits.grant(`user-${nr % 2}`, 1, id(`pack-${nr}`))))
    expect(await readHistory(credits, 'user-0')).toHaveLength(4)
  })

  // Hyperdrive caches a read unless it calls a function such as now().
  test.each([
    ['is not answered by a cache like Hyperdrive', /now\(\)/, { status: 'fulfilled' }],
    ['names stale reads as the cause', /credit_write/, { reason: { message: expect.stringContaining('stale reads') } }],
  ])('%s', async (_, uncached, outcome) => {
    const { pool, schema } = setUp()

    await pool.query(creditsSql({ schema }))
    const cache = new Map<string, { rows: unknown[] }>()
    const query = async (text: string, values?: unknown[]) => {
      const key = JSON.stringify([text, values])
      if (uncached.test(text) || !cache.has(key)) cache.set(key, await pool.query(text, values))
      return cache.get(key)!
    }
    const credits = createCredits({ pool: { connect: () => Promise.resolve({ query, release() {} }) }, schema })
    await credits.consume('ada', 1, id('a'))
    await credits.grant('ada', 1, id('pack'))
    expect(await Promise.allSettled([credits.grant('ada', 1, id('pack'))])).toMatchObject([outcome])
  })
})
