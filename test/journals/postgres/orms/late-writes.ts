/** One branch of a callback fails while another keeps writing. Runs on plain `pg` and with every ORM. */
import { EventEmitter, once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import type { BillingClient } from 'billonce'
import { createCredits } from 'billonce/credits'
import type { JournalStore } from 'billonce/extend'
import { createInbox, declined } from 'billonce/inbox'
import { enqueueIn } from 'billonce/postgres'
import type { OrmAdapter, PostgresClient } from 'billonce/postgres'
import { stripePayments } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import type pg from 'pg'
import { describe, expect, test } from 'vitest'

export interface Shop<Db> {
  readonly pool: pg.Pool
  readonly schema: string
  readonly journal: JournalStore
  readonly billing: BillingClient
  readonly ormAdapter?: OrmAdapter<Db>
  readonly writer: {
    /** Inserts a row into `grants`. */
    grant(db: Db, id: string): PromiseLike<unknown>
    /** Runs `work` in a savepoint. */
    nest(db: Db, work: (nested: Db) => Promise<void>): PromiseLike<unknown>
  }
}

const FAILURE = new Error('The mail server is down.')
const price = { amount: 900, currency: 'eur' }
const ada = { account: 'ada' }

export function createRequest(key = 'key-1'): Request {
  return new Request('https://shop.test', { method: 'POST', headers: { 'idempotency-key': key }, body: '{}' })
}

/** When a callback's late writes are stopped, as docs/production/postgres.md lists it. */
export type Stops = 'never' | 'after a failure' | 'also after a decline'

export function testLateWrites<Db>(getShop: () => Shop<Db>, stops: Stops): void {
  if (stops === 'never') return

  type Callback = (db: Db) => Promise<object | undefined>
  type Run = (callback: Callback, onError: (error: unknown) => void) => Promise<unknown>

  const getPlace = () => ({ pool: getShop().pool, schema: getShop().schema, ormAdapter: getShop().ormAdapter })

  const runOnce: Run = (callback, onError) =>
    createInbox({ ...getPlace(), onError }).once(createRequest(), ada, ({ db }) => callback(db as Db))

  const runEventHandler: Run = async (callback, onError) => {
    const inbox = createInbox({ ...getPlace(), onError })
    const source = { name: 'sender', read: () => [{ id: 'evt_1', event: {} }] }
    await inbox.events(source, ({ db }) => callback(db as Db))(createRequest(), ada)
    await inbox.resume()
  }

  const runOnPaid: Run = async (callback, onError) => {
    const { journal, ormAdapter } = getShop()
    const stripe = {
      scope: 'shop',
      secretKey: 'sk_test_1',
      returnUrl: 'https://shop.test',
      fetch: createStripe().fetch,
    }
    const payments = stripePayments({
      ...stripe,
      journal,
      ormAdapter,
      onError,
      onPaid: (_id, _payment, db) => callback(db as Db),
    })
    await payments.charge('order-1', { ...price, paymentMethod: 'pm_card_visa' })
    await payments.close()
  }

  /** Each calls `keepWriting` with one way to write. */
  type Branch = (
    db: Db,
    keepWriting: (write: (id: string) => PromiseLike<unknown>) => Promise<void>,
  ) => PromiseLike<unknown>
  const BRANCHES = Object.entries<Branch>({
    rows: (db, keepWriting) => keepWriting((id) => getShop().writer.grant(db, id)),
    'rows in a savepoint'(db, keepWriting) {
      const { writer } = getShop()
      return writer.nest(db, (nested) => keepWriting((id) => writer.grant(nested, id)))
    },
    credits(db, keepWriting) {
      const credits = createCredits(getPlace())
      return keepWriting((operationId) => credits.grant('ada', 100, { operationId, db: db as never }))
    },
    enqueueIn(db, keepWriting) {
      const { billing, ormAdapter } = getShop()
      const client = ormAdapter?.wrap(db) ?? (db as PostgresClient)
      return keepWriting((operationId) => enqueueIn(billing, client, 'charge', price, { operationId }))
    },
  })

  /** Ends the callback after the branch's first write. The branch writes throughout the rollback, and once afterwards. */
  async function play(run: Run, branch: Branch, end: () => Promise<object>) {
    const errors: unknown[] = []
    const writes = new EventEmitter()
    const firstWrite = once(writes, 'first')
    const lastWrite = once(writes, 'last')
    let hasEnded = false

    async function keepWriting(write: (id: string) => PromiseLike<unknown>): Promise<void> {
      const tryWrite = async (id: string) => await write(id)
      await write('first')
      writes.emit('first')

      for (let count = 0; !hasEnded; count++) await tryWrite(`during-${count}`).catch(() => sleep(1))
      const [last] = await Promise.allSettled([tryWrite('last')])
      writes.emit('last', last.status)
    }

    const callback: Callback = (db) => Promise.race([branch(db, keepWriting).then(end), firstWrite.then(end)])
    await run(callback, (error) => void errors.push(error))
    hasEnded = true

    return { errors, lastWrite: String(await lastWrite) }
  }

  async function expectNothingWritten(): Promise<void> {
    const { billing, pool } = getShop()
    expect((await pool.query('SELECT id FROM grants')).rows, 'rows').toEqual([])
    expect(await createCredits(getPlace()).balance('ada'), 'credits').toMatchObject({ available: 0 })
    expect(await billing.resume(), 'charges').toMatchObject({ succeeded: 0 })
  }

  describe.each([
    ['inbox.once', runOnce],
    ['an event handler', runEventHandler],
    ['onPaid', runOnPaid],
  ])('after %s has failed', (_, run) => {
    test.each(BRANCHES)('its other branch writes nothing: %s', async (_name, branch) => {
      const { errors, lastWrite } = await play(run, branch, () => Promise.reject(FAILURE))

      await expectNothingWritten()
      expect(lastWrite).toBe('rejected')
      expect((errors[0] as Error).cause ?? errors[0]).toBe(FAILURE)
    })
  })

  if (stops === 'after a failure') return

  test.each(BRANCHES)('after declined(), the other branch writes nothing: %s', async (_, branch) => {
    const { errors, lastWrite } = await play(runOnce, branch, async () => declined('sold_out'))

    await expectNothingWritten()
    expect(lastWrite).toBe('rejected')
    expect(errors).toEqual([])
    expect(
      await runOnce(
        async () => ({}),
        () => {},
      ),
      'a repeat',
    ).toMatchObject({ status: 402 })
  })
}
