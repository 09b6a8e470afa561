/** A grant commits with the callback that makes it, through `pg` and through each ORM. */
import { createCredits } from 'billonce/credits'
import { createInbox } from 'billonce/inbox'
import type { OrmAdapter, postgresJournal, PostgresPool } from 'billonce/postgres'
import { stripePayments } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import { expect, onTestFinished, test } from 'vitest'

interface Backend<Tx> {
  readonly pool: PostgresPool
  readonly schema: string
  readonly journal: ReturnType<typeof postgresJournal>
  readonly ormAdapter?: OrmAdapter<Tx>
}

export function testCreditsInCallbacks<Tx>(getBackend: () => Backend<Tx>): void {
  function setUp() {
    const { journal, ...options } = getBackend() as Backend<unknown>
    const credits = createCredits(options)
    const errors: unknown[] = []
    const grantAndFailOnce = async (operationId: string, db: Parameters<typeof credits.grant>[2]['db']) => {
      const { isRepeat } = await credits.grant('ada', 100, { operationId, db })
      if (isRepeat || errors.length === 0) throw new Error('The callback failed.')
    }
    const getAvailable = async (): Promise<number> => (await credits.balance('ada')).available
    return { journal, options, grantAndFailOnce, getAvailable, onError: (error: unknown) => void errors.push(error) }
  }

  test('a grant in onPaid rolls back and commits with it', async () => {
    const { journal, options, grantAndFailOnce, getAvailable, onError } = setUp()
    const stripe = createStripe()
    const payments = stripePayments({
      scope: 'shop',
      secretKey: 'sk_test_1',
      returnUrl: 'https://shop.example',
      fetch: stripe.fetch,
      journal,
      ormAdapter: options.ormAdapter,
      order: () => undefined,
      onPaid: (id, _payment, db) => grantAndFailOnce(id, db),
      onError,
    })
    onTestFinished(() => payments.close())
    const paymentMethod = stripe.saveCard('pm_card_visa', 'cus_1')

    await payments.charge('pack-1', { amount: 900, currency: 'eur', customer: 'cus_1', paymentMethod })
    expect(await getAvailable()).toBe(0)

    await payments.resume()
    expect(await getAvailable()).toBe(100)
  })

  test('a grant that is still running when its handler throws adds nothing', async () => {
    const { options, getAvailable, onError } = setUp()
    const [inbox, credits] = [createInbox({ ...options, onError }), createCredits(options)]

    await credits.balance('ada')
    let granting: Promise<unknown> | undefined
    const request = new Request('https://shop.example/', {
      method: 'POST',
      body: '{}',
      headers: { 'idempotency-key': 'key-1' },
    })
    const handling = inbox.once(request, { account: 'ada' }, ({ db }) => {
      granting = credits.grant('ada', 100, { operationId: 'pack', db })
      return Promise.all([granting, Promise.reject(new Error('The handler failed.'))])
    })
    await Promise.allSettled([handling])
    await expect(granting).rejects.toBeInstanceOf(Error)
    expect(await getAvailable()).toBe(0)
  })

  test("a grant in a webhook's handler rolls back and commits with it", async () => {
    const { options, grantAndFailOnce, getAvailable, onError } = setUp()
    const inbox = createInbox({ ...options, onError })
    const source = { name: 'sender', read: () => [{ id: 'evt_1', event: {} }] }
    // If creating the tables takes over a second, the same `resume()` already retries the handler.
    let isRepaired = false
    const receive = inbox.events(source, async ({ id, db }) => {
      await grantAndFailOnce(id, db)
      if (!isRepaired) throw new Error('The handler failed.')
    })

    await receive(new Request('https://shop.example/', { method: 'POST', body: '{}' }), { account: 'shop' })
    await inbox.resume()
    expect(await getAvailable()).toBe(0)

    isRepaired = true
    await inbox.rerun({ source: 'sender', account: 'shop', id: 'evt_1' })
    await inbox.resume()
    expect(await getAvailable()).toBe(100)
  })
}
