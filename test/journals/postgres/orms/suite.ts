/** The behaviour that every ORM must show, on a real PostgreSQL server. */
import { createBillingClient } from 'billonce'
import type { BillingClient } from 'billonce'
import { createCredits } from 'billonce/credits'
import { createInbox, declined } from 'billonce/inbox'
import type { Inbox } from 'billonce/inbox'
import { enqueueIn, postgresJournal } from 'billonce/postgres'
import type { OrmAdapter } from 'billonce/postgres'
import { stripePayments } from 'billonce/stripe'
import type { StripePayments } from 'billonce/stripe'
import { createFakeApi } from 'billonce/testing'
import type { FakeApi } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import { setTimeout as sleep } from 'node:timers/promises'
import { inspect } from 'node:util'
import pg from 'pg'
import { afterEach, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { casesOfRun } from '../../../support/length.ts'
import { findSqlState } from '../../../../src/journals/postgres/transaction/transaction-query.ts'
import { testCreditsInCallbacks } from '../../../addons/credits/callbacks-suite.ts'
import { testLateWrites } from './late-writes.ts'
import type { Stops } from './late-writes.ts'

/** An ORM with a pool of one connection, so that a leaked or second connection blocks the test. */
export interface Orm<T = Tx> {
  readonly adapter: OrmAdapter<T>
  /** The ORM's root object, which is not a transaction. */
  readonly root: unknown
  /** Inserts into `grants` with the ORM's own API. The table rejects the ID `invalid`. */
  grant(transaction: T, id: string): PromiseLike<unknown>
  nest(transaction: T, work: (nested: T) => Promise<void>): PromiseLike<unknown>
  close(): PromiseLike<unknown>
}

/** Stands for any ORM's transaction. */
type Tx = { readonly isTransaction: true }

const price = { amount: 900, currency: 'eur' }
const FAILURE = new Error('The callback failed.')
let schemaCount = 0

/** Infers `Tx` from the adapter, so that the other members are checked against it. */
export function defineOrm<T>(adapter: OrmAdapter<T>, members: Omit<Orm<T>, 'adapter'>): Orm {
  return { adapter, ...members } as unknown as Orm
}

export function testOrm(
  getUrl: () => string,
  connect: (url: string) => Orm | Promise<Orm>,
  stops: Stops = 'after a failure',
): void {
  let orm: Orm
  let pool: pg.Pool
  let schema: string
  let journal: ReturnType<typeof postgresJournal>
  let fakeApi: FakeApi
  let billing: BillingClient
  let errors: unknown[]
  /** A mistake in `killConnection` would pass for the failure that it is meant to cause. */
  let isKillPending: boolean

  beforeEach(async () => {
    schema = `orm_${++schemaCount}`
    errors = []
    isKillPending = false
    pool = new pg.Pool({ connectionString: getUrl() })
    await pool.query("CREATE TABLE IF NOT EXISTS grants (id text CHECK (id <> 'invalid')); TRUNCATE grants")
    orm = await connect(getUrl())
    journal = postgresJournal({ pool, schema })
    fakeApi = createFakeApi()
    billing = createBillingClient({ baseUrl: 'https://api.test', scope: 'shop', journal, fetch: fakeApi.fetch })
  })
  afterEach(async () => {
    vi.useRealTimers()
    await billing.close()
    await journal.close()
    await orm.close()
    await pool.end()
    if (isKillPending) throw new Error('The test did not kill the connection.')
  })

  const listGrants = async (): Promise<string[]> =>
    (await pool.query<{ id: string }>('SELECT id FROM grants ORDER BY id')).rows.map(({ id }) => id)
  const enqueue = (tx: Tx, operationId: string, params: typeof price & { description?: string } = price) =>
    enqueueIn(billing, orm.adapter.wrap(tx), 'charge', params, { operationId })
  const inTransaction = async (work: (tx: Tx) => Promise<unknown>): Promise<unknown> =>
    await orm.adapter.transaction(async (tx) => void (await work(tx)))
  const countCharges = async (): Promise<number> => {
    await billing.resume()
    return fakeApi.ledger.effects.length
  }
  const killConnection = async (tx: Tx): Promise<void> => {
    isKillPending = true
    const { rows } = await orm.adapter.wrap(tx).query('SELECT pg_backend_pid() AS pid')
    await pool.query('SELECT pg_terminate_backend($1)', [(rows[0] as { pid: number }).pid])
    isKillPending = false
    await sleep(50)
  }
  const grantInFailedNested = async (tx: Tx, id: string): Promise<void> => {
    const nested = orm.nest(tx, async (inner) => {
      await orm.grant(inner, id)
      await enqueue(inner, id)
      throw FAILURE
    })
    await expect(Promise.resolve(nested)).rejects.toBe(FAILURE)
  }

  /** Ways for a callback to fail after it has written. */
  const faults: [name: string, fault: (tx: Tx) => Promise<unknown>][] = [
    ['throws', () => Promise.reject(FAILURE)],
    ['swallows an SQL error', (tx) => Promise.resolve(orm.grant(tx, 'invalid')).catch(() => {})],
    ['loses its connection', killConnection],
  ]
  /** Grants on every call, and runs `fault` after the first. */
  const failOnce = (fault: (tx: Tx) => Promise<unknown>): ((tx: Tx, id: string) => Promise<void>) => {
    let calls = 0
    return async (tx, id) => {
      await orm.grant(tx, id)
      if (++calls === 1) await fault(tx)
    }
  }

  describe('enqueueIn', () => {
    test('commits the charge together with the order, and deduplicates a repeated enqueue', async () => {
      const params = { ...price, description: `$1 ? "a" \\ {b,c} 'd'` }

      await inTransaction(async (tx) => {
        await orm.grant(tx, 'order-1')
        expect(await enqueue(tx, 'order-1', params)).toMatchObject({ status: 'queued' })
        expect(await countCharges()).toBe(0)
      })
      await inTransaction(async (tx) =>
        expect(await enqueue(tx, 'order-1', params)).toMatchObject({ status: 'queued' }),
      )
      expect(await countCharges()).toBe(1)

      await inTransaction(async (tx) => {
        expect(await enqueue(tx, 'order-1', params)).toMatchObject({ status: 'succeeded' })
        await expect(enqueue(tx, 'order-1', { ...price, amount: 1 })).rejects.toMatchObject({
          name: 'OperationConflictError',
        })
        await orm.grant(tx, 'order-2')
      })
      expect(await countCharges()).toBe(1)
      expect(await listGrants()).toEqual(['order-1', 'order-2'])
      expect(JSON.parse(String(fakeApi.ledger.requests[0]?.body))).toEqual(params)
    })

    test('rolls the charge back with the order, or with a nested transaction', async () => {
      const failing = inTransaction(async (tx) => {
        await orm.grant(tx, 'order-1')
        await enqueue(tx, 'order-1')
        throw FAILURE
      })

      await expect(failing).rejects.toBe(FAILURE)

      await inTransaction(async (tx) => {
        await grantInFailedNested(tx, 'order-2')
        await orm.grant(tx, 'order-3')
      })
      expect(await listGrants()).toEqual(['order-3'])
      expect(await countCharges()).toBe(0)
    })

    test('stores no charge after the connection was killed', async () => {
      let enqueued: Promise<unknown> | undefined
      const failing = inTransaction((tx) => {
        enqueued = (async () => {
          await orm.grant(tx, 'order-1')
          await enqueue(tx, 'order-1')
          await killConnection(tx)
          await enqueue(tx, 'order-2')
        })()
        return enqueued
      })

      await expect(failing).rejects.toThrow(/./)
      await expect(enqueued).rejects.toMatchObject({ name: 'JournalUnavailableError' })
      expect(await listGrants()).toEqual([])
      expect(await countCharges()).toBe(0)
    })

    test("reports a failed statement's SQLSTATE without its values", async () => {
      await journal.countOpen()
      await pool.query(`ALTER TABLE ${schema}.billonce_entries ADD CHECK (false)`)
      const error = await inTransaction((tx) => enqueue(tx, 'private-id')).catch((thrown: unknown) => thrown)
      expect(error).toMatchObject({ name: 'JournalUnavailableError', cause: { code: '23514' } })
      expect(inspect(error, { depth: 10 })).not.toContain('private-id')
    })

    test("rejects the ORM's root object", async () => {
      await expect(enqueue(orm.root as Tx, 'order-1')).rejects.toMatchObject({
        name: 'InvalidInputError',
        message: expect.stringContaining('No transaction is open') as string,
      })
      expect(await countCharges()).toBe(0)
    })
  })

  describe('Stripe callbacks', () => {
    type Callback = (operationId: string, detail: unknown, tx: Tx) => unknown
    const setUp = (callbacks: { onPaid?: Callback; onFailed?: Callback }, stripe = createStripe()) => {
      const payments: StripePayments = stripePayments({
        scope: 'shop',
        secretKey: 'sk_test_1',
        webhookSecret: 'whsec_test',
        returnUrl: 'https://shop.example',
        fetch: stripe.fetch,
        journal,
        ormAdapter: orm.adapter,
        order: () => undefined,
        onError: (error) => void errors.push(error),
        ...callbacks,
      })
      onTestFinished(() => payments.close())
      const paymentMethod = stripe.saveCard('pm_card_visa', 'cus_1')
      const pay = (id: string) => payments.charge(id, { ...price, customer: 'cus_1', paymentMethod })
      return { stripe, payments, pay }
    }

    test.each(casesOfRun(faults))('fulfills the order once if onPaid %s', async (_, fault) => {
      const grant = failOnce(fault)
      const { payments, pay } = setUp({ onPaid: (id, _payment, tx) => grant(tx, id) })

      expect(await pay('order-1')).toMatchObject({ status: 'paid' })
      expect(await listGrants()).toEqual([])
      expect(errors).toHaveLength(1)

      await payments.resume()
      await pay('order-1')
      expect(await listGrants()).toEqual(['order-1'])
    })

    test('fulfills concurrent orders once each, and rolls back their failed nested transactions', async () => {
      const { payments, pay } = setUp({
        async onPaid(id, _payment, tx) {
          await grantInFailedNested(tx, `nested-${id}`)
          await orm.grant(tx, id)
          await enqueue(tx, id)
        },
      })
      const ids = ['a', 'b', 'c', 'd', 'e']

      await Promise.all([...ids, ...ids].map(pay))
      await payments.resume()
      expect(errors).toEqual([])
      expect(await listGrants()).toEqual(ids)
      expect(await countCharges()).toBe(ids.length)
    })

    test('does not commit the onPaid of a process that loses the race for the "done" mark', async () => {
      const { stripe, pay } = setUp({ onPaid: () => Promise.reject(FAILURE) })

      await pay('order-1')
      const paid = stripe.events.findLast(({ type }) => type === 'payment_intent.succeeded') ?? expect.fail('Not paid.')
      const reads = vi.spyOn(journal, 'history')
      const onPaid: Callback = async (id, _payment, tx) => {
        // Commit only after both processes have read the order while its callback was due.
        await vi.waitUntil(
          () => reads.mock.settledResults.filter(({ type }) => type === 'fulfilled').length >= 2,
          20_000,
        )
        await orm.grant(tx, id)
      }
      const processes = [setUp({ onPaid }, stripe), setUp({ onPaid }, stripe)]
      await Promise.all(processes.map(async ({ payments }) => await payments.handle(await stripe.webhook(paid))))
      expect(await listGrants()).toEqual(['order-1'])
    })

    test('commits the writes of onFailed once', async () => {
      const grant = failOnce(() => Promise.reject(FAILURE))
      const { stripe, payments } = setUp({ onFailed: (id, _code, tx) => grant(tx, id) })
      const paymentMethod = stripe.saveCard('pm_sepaDebit_success_de', 'cus_1')

      expect(await payments.charge('rent', { ...price, customer: 'cus_1', paymentMethod })).toMatchObject({
        status: 'processing',
      })

      stripe.settle(String(stripe.events.at(-1)?.data.object['id']), 'failed')
      for (let run = 0; run < 3; run += 1) await payments.resume()
      expect(errors).toEqual([FAILURE])
      expect(await listGrants()).toEqual(['rent'])
    })

    test('retries onPaid at once after a serialization failure', async () => {
      const raise = "DO 'BEGIN RAISE serialization_failure; END'"
      const grant = failOnce((tx) => orm.adapter.wrap(tx).query(raise))
      await setUp({ onPaid: (id, _payment, tx) => grant(tx, id) }).pay('order-1')
      expect(errors).toEqual([])
      expect(await listGrants()).toEqual(['order-1'])
      const error = await inTransaction(async (tx) => await orm.grant(tx, 'invalid')).catch((thrown: unknown) => thrown)
      expect(findSqlState(error)).toBe('23514')
    })

    /** Starts an `onPaid` that writes again after `ms`, in virtual time. */
    const paySlowly = async (ms: number, first?: (tx: Tx) => Promise<unknown>) => {
      vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'], shouldAdvanceTime: true })
      let wake: (() => void) | undefined
      let lateWrite: Promise<unknown> | undefined
      const grant = failOnce(async (tx) => {
        await first?.(tx)
        lateWrite = new Promise<void>((resolve) => (wake = resolve)).then(() => orm.grant(tx, 'late'))
        return await lateWrite
      })
      const { payments, pay } = setUp({ onPaid: (id, _payment, tx) => grant(tx, id) })
      const paying = pay('order-1')
      while (!wake) await sleep(5)
      await vi.advanceTimersByTimeAsync(ms)
      await paying
      return { payments, wake, lateWrite }
    }

    test('lets onPaid take 50 seconds', async () => {
      const { wake } = await paySlowly(50_000)
      wake()
      await expect.poll(listGrants).toEqual(['late', 'order-1'])
      expect(errors).toEqual([])
    })

    test('frees the connection of an onPaid that takes over a minute, and rejects its later writes', async () => {
      const { payments, wake, lateWrite } = await paySlowly(60_001)
      expect(errors).toMatchObject([{ fault: 'timeout' }])
      // The ORM may need a moment to drop the connection, and the first retry may still get it.
      await expect.poll(() => payments.resume().then(listGrants), { timeout: 10_000 }).toEqual(['order-1'])
      wake()
      await expect(lateWrite).rejects.toThrow(/./)
      expect(await listGrants()).toEqual(['order-1'])
    })

    // In a failed transaction, PostgreSQL also rejects the statement with which billonce ends the connection.
    test('rejects the later writes of an onPaid that swallows an SQL error and takes over a minute', async () => {
      const swallowError = (tx: Tx) => Promise.resolve(orm.grant(tx, 'invalid')).catch(() => {})

      const { payments, wake, lateWrite } = await paySlowly(60_001, swallowError)
      expect(errors).toMatchObject([{ fault: 'timeout' }])

      // Leave time for a rollback, after which the late write would be committed by itself.
      await sleep(100)
      wake()
      await expect(lateWrite).rejects.toThrow(/./)
      await expect.poll(() => payments.resume().then(listGrants), { timeout: 10_000 }).toEqual(['order-1'])
    })
  })

  testLateWrites(() => ({ pool, schema, journal, billing, ormAdapter: orm.adapter, writer: orm }), stops)

  describe('credits', () => {
    testCreditsInCallbacks(() => ({ pool, schema, journal, ormAdapter: orm.adapter }))

    test("a grant on the ORM's root object throws", async () => {
      const credits = createCredits({ pool, schema, ormAdapter: orm.adapter })
      const granting = credits.grant('ada', 10, { operationId: 'pack', db: orm.root as Tx })
      await expect(granting).rejects.toThrow('no open transaction')
      expect(await credits.balance('ada')).toMatchObject({ available: 0 })
    })

    test('a grant that the rollback of a nested transaction overtakes adds nothing', async () => {
      const credits = createCredits({ pool, schema, ormAdapter: orm.adapter })

      await credits.balance('ada')
      await inTransaction(async (tx) => {
        let granting: Promise<unknown> | undefined
        const nested = orm.nest(tx, async (db) => {
          granting = credits.grant('ada', 10, { operationId: 'pack', db })
          // Prisma defers a query, so a rollback in the same tick would come before the call's first statement.
          await Promise.all([granting, new Promise((_, reject) => setImmediate(reject, FAILURE))])
        })
        await Promise.allSettled([nested])
        await expect(granting).rejects.toBeInstanceOf(Error)
      })
      expect(await credits.balance('ada')).toMatchObject({ available: 0 })
    })

    test("spends and revokes in the ORM's transaction", async () => {
      const credits = createCredits({ pool, schema, ormAdapter: orm.adapter })
      const text = `$1 ? "a" \\ {b,c} 'd'`

      await inTransaction(async (db) => {
        await credits.grant(text, 10, { operationId: text, description: text, db })
        await credits.consume(text, 4, { operationId: text, db })
        expect(await credits.revoke(text, { operationId: 'end', grant: text, db })).toMatchObject({ amount: 6 })
        expect(await credits.balance(text)).toMatchObject({ available: 0 })
        await credits.refund(text, { operationId: text, db })
      })
      expect(await credits.balance(text)).toMatchObject({ available: 4 })
    })
  })

  describe('inbox', () => {
    const createOrmInbox = (): Inbox<Tx> =>
      createInbox({ pool, schema, ormAdapter: orm.adapter, onError: (error) => void errors.push(error) })
    const post = (key = 'key-1'): Request =>
      new Request('https://shop.example/credits?a=1', {
        method: 'POST',
        headers: { 'idempotency-key': key },
        body: '{"amount":1}',
      })
    const account = { account: 'ada' }

    test.each(casesOfRun(faults))('applies a request once if its handler %s', async (_, fault) => {
      const inbox = createOrmInbox()
      const grant = failOnce(fault)
      const text = `$1 ? \\? :a 'b'`
      const send = () =>
        inbox.once(post("$1?'"), account, async ({ db }) => {
          await grant(db, 'request')
          return { text }
        })

      expect((await send()).status).toBe(500)
      expect(await listGrants()).toEqual([])
      expect((await send()).status).toBe(200)

      const replay = await send()
      expect(replay.headers.get('idempotent-replayed')).toBe('true')
      expect(await replay.json()).toEqual({ id: "$1?'", text })
      expect(await listGrants()).toEqual(['request'])
    })

    test('rolls back a declined request, and stores the decline', async () => {
      const inbox = createOrmInbox()

      const first = await inbox.once(post(), account, async ({ db }) => {
        await grantInFailedNested(db, 'nested')
        await orm.grant(db, 'request')
        return declined('insufficient_credits')
      })
      const repeat = await inbox.once(post(), account, () => ({}))
      expect(first.status).toBe(402)
      expect(repeat.status).toBe(402)
      expect(await listGrants()).toEqual([])
    })

    test('shares idempotency keys with an inbox that has no ORM adapter', async () => {
      const inbox = createOrmInbox()
      let during: Response | undefined

      await createInbox({ pool, schema }).once(post(), account, async () => {
        during = await inbox.once(post(), account, () => ({}))
        return { by: 'pg' }
      })
      expect(during?.status).toBe(409)
      expect(await (await inbox.once(post(), account, () => ({}))).json()).toMatchObject({ by: 'pg' })
    })

    test.each(casesOfRun(faults))('handles an event once if its handler %s', async (_, fault) => {
      const inbox = createOrmInbox()
      const grant = failOnce(fault)
      const source = { name: 'sender', read: () => [{ id: 'evt_1', event: { grant: 'event' } }] }
      const receive = inbox.events(source, ({ event, db }) => grant(db, event.grant))

      await receive(post(), account)
      await inbox.resume()
      expect(errors).toHaveLength(1)

      for (let run = 0; run < 2; run += 1) {
        await receive(post(), account)
        await pool.query(`UPDATE ${schema}.billonce_events SET next_at = now()`)
        await inbox.resume()
      }
      expect(await listGrants()).toEqual(['event'])
    })
  })
}
