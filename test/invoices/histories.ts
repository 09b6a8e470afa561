/** Everyday histories of one invoice. They hold for every journal, and however the workers run. */
import { createBillingClient, OperationConflictError, RevisionRefusedError } from 'billonce'
import { retryOperation } from 'billonce/admin'
import { expect, test } from 'vitest'
import { createDeferred } from '../../src/core/async.ts'
import { BY, ID, REF } from './shop.ts'
import type { Shop, ShopOptions } from './shop.ts'

/** The job runs during this fault, the invoice changes, and then the API is back. */
async function changeDuring(shop: Shop, fault: number, changes: Partial<Shop['invoice']>): Promise<void> {
  shop.api.fault = fault
  await shop.job()
  expect(shop.api.requests).toBeGreaterThan(0)

  shop.update(changes)
  await shop.work(5)
  shop.api.fault = undefined
  await shop.work()
}

async function expectEnd(shop: Shop, end: { charged: string[]; calls: string[]; alerts: string[] }): Promise<void> {
  expect({ charged: shop.api.charged, calls: shop.calls, alerts: await shop.listAlerts() }).toEqual(end)
}

export function testHistories(open: (options?: Pick<ShopOptions, 'table' | 'client'>) => Shop): void {
  test('a healthy invoice costs one request', async () => {
    const shop = open()

    await shop.job()
    await shop.work()

    await expectEnd(shop, { charged: ['old 5000'], calls: ['paid'], alerts: [] })
    expect(shop.api.requests).toBe(1)
    expect(shop.api.payments).toMatchObject([{ invoice: ID, account: 'shop/test' }])
    expect(shop.invoice).toMatchObject({ status: 'paid', paymentId: 'pay_1' })
  })

  test('a link for 3-D Secure is sent again after its mail has failed', async () => {
    let tries = 0
    const onActionRequired = () => ((tries += 1) > 1 ? shop.calls.push('link') : Promise.reject(new Error('Busy')))
    const shop: Shop = open({ table: { onActionRequired } })
    shop.update({ paymentMethod: '3ds' })

    await shop.job()
    await shop.work()

    await expectEnd(shop, { charged: [], calls: ['link'], alerts: [] })
  })

  test.for([
    ['good', ['good 5000'], ['insufficient_funds', 'paid']],
    ['bad-too', [], ['insufficient_funds', 'expired_card', 'no-card', 'no-card']],
  ] as const)('onDeclined falls back to the card %s, and then to none', async ([second, charged, calls]) => {
    const cards: string[] = [second]
    const onDeclined = async (id: string, { code }: { code: string }): Promise<void> => {
      if (shop.calls.push(code) > 20) throw new Error('The loop does not end.')
      shop.update({ paymentMethod: cards.shift() ?? null, mayRetryAt: new Date(Date.now()) })
      await using billing = createBillingClient(shop.options)
      await shop.invoices.collect(billing, id, { background: true })
    }
    const shop: Shop = open({ table: { onDeclined } })
    shop.update({ paymentMethod: 'bad' })

    await shop.job()
    await shop.work()

    await expectEnd(shop, { charged: [...charged], calls: [...calls], alerts: [] })
  })

  test.for(['a new invoice', 'a new card after a decline'])('ten jobs on two workers charge %s once', async (what) => {
    const shop = open()
    if (what !== 'a new invoice') {
      shop.update({ paymentMethod: 'bad' })
      await shop.job()
      await shop.work()
      shop.giveCard('old')
    }
    const other = createBillingClient(shop.options)

    await shop.run(async (billing) => {
      const workers = Array.from({ length: 10 }, (_, index) => (index % 2 ? billing : other))
      await Promise.all(workers.map((worker) => shop.invoices.collect(worker, ID)))
      await other.close()
    })
    await shop.work()

    expect(shop.api.presented.filter((card) => card === 'old')).toHaveLength(1)
    expect(shop.invoice.status).toBe('paid')
    expect(await shop.listAlerts()).toEqual([])
  })

  test.for(['void', 'paid'] as const)('after a 429, an invoice that is %s is not charged', async (status) => {
    const shop = open()

    await changeDuring(shop, 429, { status })

    await expectEnd(shop, { charged: [], calls: [], alerts: [] })
  })

  test.for([
    [{ amount: 4000 }, 'old 4000'],
    [{ paymentMethod: 'new' }, 'new 5000'],
  ] as const)('after a 429, a charge follows %o without another job', async ([changes, charged]) => {
    const shop = open()

    await changeDuring(shop, 429, changes)

    await expectEnd(shop, { charged: [charged], calls: ['paid'], alerts: [] })
  })

  test('after a 429, a job sends the new card at once', async () => {
    const shop = open()
    shop.api.fault = 429
    await shop.job()
    shop.api.fault = undefined

    shop.giveCard('new')
    const outcome = await shop.job({})

    expect(outcome?.status).toBe('succeeded')
    await shop.work()
    await expectEnd(shop, { charged: ['new 5000'], calls: ['paid'], alerts: [] })
  })

  test('after a 429, a removed card is not charged, and the next one is', async () => {
    const shop = open()

    await changeDuring(shop, 429, { paymentMethod: null })
    await expectEnd(shop, { charged: [], calls: ['declined no-card'], alerts: [] })

    shop.giveCard('new')
    await shop.job()
    await shop.work()
    expect(shop.api.charged).toEqual(['new 5000'])
  })

  test.for([{ status: 'void' }, { amount: 4000 }, { paymentMethod: 'new' }, { paymentMethod: null }] as const)(
    'after a 503, %o makes the charge unknown',
    async (changes) => {
      const shop = open()

      await changeDuring(shop, 503, changes)
      await shop.job()

      await expectEnd(shop, { charged: [], calls: [], alerts: ['unknown superseded'] })
    },
  )

  test('starts no payment after "not applied", because a person may bill by hand', async () => {
    const shop = open()
    await changeDuring(shop, 503, { amount: 4000 })

    await shop.recordNotApplied()
    await shop.work()
    await expectEnd(shop, { charged: [], calls: [], alerts: ['rejected not-applied'] })

    shop.update({ status: 'paid' })
    await shop.job()
    await expectEnd(shop, { charged: [], calls: [], alerts: [] })
  })

  test.for(['a job', 'a retry'])('after "not applied", %s charges the present card', async (what) => {
    const shop = open()
    await changeDuring(shop, 503, { paymentMethod: 'new' })
    await shop.recordNotApplied()
    await shop.work()

    await (what === 'a job' ? shop.job() : shop.run((billing) => retryOperation(billing, REF, BY)))
    await shop.work()

    await expectEnd(shop, { charged: ['new 5000'], calls: ['paid'], alerts: [] })
  })

  test('ships without an alert if the response is lost and a webhook records the payment', async () => {
    const shop = open()
    shop.api.onPayment = ({ id }) => shop.update({ status: 'paid', paymentId: id })
    shop.api.fault = 'lost'
    await shop.job()
    await shop.work(5)

    shop.api.fault = undefined
    await shop.work()

    await expectEnd(shop, { charged: ['old 5000'], calls: ['paid'], alerts: [] })
  })

  test.for([{ paymentId: null }, { paymentId: 'pay_1' }])(
    'raises not-owed if it is voided during the attempt, with %o',
    async ({ paymentId }) => {
      const shop = open()
      shop.api.onPayment = () => shop.update({ status: 'void', paymentId })

      await shop.job()
      await shop.work()
      await shop.job()
      await shop.charge('old')

      await expectEnd(shop, { charged: ['old 5000'], calls: [], alerts: ['not-owed pay_1'] })
    },
  )

  test('the job throws for an invoice that was refunded and reopened', async () => {
    const shop = open()
    await shop.job()
    await shop.work()

    shop.update({ status: 'open', paymentId: null, paymentMethod: 'new' })

    await expect(shop.job()).rejects.toThrow(OperationConflictError)
    expect(shop.api.requests).toBe(1)
  })

  test('does not send a declined card again after a one-off card was declined', async () => {
    const shop = open()
    shop.update({ paymentMethod: 'stolen' })
    await shop.job()
    await shop.work()
    await shop.charge('bad', { tryAgain: true })
    await shop.work()

    await shop.job()
    await shop.work()

    expect(shop.api.presented).toEqual(['stolen', 'bad'])
  })

  test('sends a declined card once more for each mayRetryAt, and not for a new price', async () => {
    const shop = open()
    shop.update({ paymentMethod: 'bad' })
    const runJobs = async (): Promise<void> => {
      for (let job = 0; job < 2; job += 1) await shop.job().then(() => shop.work(5))
    }
    await runJobs()

    shop.update({ amount: 4000 })
    await runJobs()
    await expectEnd(shop, { charged: [], calls: ['declined insufficient_funds'], alerts: [] })

    shop.giveCard('bad')
    await runJobs()
    expect(shop.api.presented).toEqual(['bad', 'bad'])

    shop.api.declines.clear()
    shop.giveCard('bad')
    await runJobs()
    expect(shop.api.charged).toEqual(['bad 4000'])
  })

  test("charges the default card after a checkout's card was declined", async () => {
    const shop = open()
    shop.update({ paymentMethod: 'default', customer: 'cus_1' })
    await shop.visitCheckout('bad')
    await shop.work()
    await expectEnd(shop, { charged: [], calls: [], alerts: [] })

    await shop.job()
    await shop.work()

    expect(shop.api.presented).toEqual(['bad', 'default'])
    await expectEnd(shop, { charged: ['default 5000'], calls: ['paid'], alerts: [] })
  })

  test.for(['charged', 'closed'])('a repriced `charge` raises callback-due until it is %s', async (end) => {
    const shop = open()
    shop.api.fault = 429
    await shop.charge('one-off')
    shop.update({ amount: 4000 })
    shop.api.fault = undefined
    await shop.work()
    await expectEnd(shop, { charged: [], calls: [], alerts: ['callback-due invoice-changed'] })

    if (end === 'closed') shop.update({ status: 'void' })
    else await shop.job()
    await shop.work()

    expect(shop.api.charged).toEqual(end === 'closed' ? [] : ['old 4000'])
    expect(await shop.listAlerts()).toEqual([])
  })

  test('passes on the link for 3-D Secure after an outage, and ships afterwards', async () => {
    const shop = open()
    shop.update({ paymentMethod: '3ds' })

    await changeDuring(shop, 503, {})
    await shop.job()
    await expectEnd(shop, { charged: [], calls: ['confirm https://bank.test/pay_1'], alerts: [] })

    shop.api.payments[0]!.status = 'paid'
    await shop.work(30)
    expect(shop.calls.at(-1)).toBe('paid')
  })

  test('a card that is given during 3-D Secure is sent once that payment has failed', async () => {
    const shop = open()
    shop.update({ paymentMethod: '3ds' })
    await shop.job()

    shop.giveCard('new')
    await expect(shop.job()).rejects.toThrow(RevisionRefusedError)
    await shop.work()
    expect(shop.api.presented).toEqual(['3ds'])

    shop.api.payments[0]!.status = 'declined'
    await shop.work(30)
    await expectEnd(shop, { charged: ['new 5000'], calls: ['confirm https://bank.test/pay_1', 'paid'], alerts: [] })
  })

  test.for(['the payment', 'markPaid'])('charges once and ships if a worker dies during %s', async (moment) => {
    const reached = createDeferred()
    const hang = (): Promise<never> => (reached.resolve(), new Promise(() => {}))
    let isAlive = true
    const shop = open({
      table: {
        async markPaid(_id, { paymentId }) {
          shop.update({ status: 'paid', paymentId })
          if (isAlive) await hang()
        },
      },
    })
    if (moment === 'the payment') shop.api.onPayment = hang

    // Nothing that the dead worker still does may reach the journal.
    const { journal } = shop.options
    const replace: typeof journal.replace = (entry) => (isAlive ? journal.replace(entry) : new Promise(() => {}))
    const dying = createBillingClient({ ...shop.options, journal: { ...journal, replace } })
    shop.invoices.collect(dying, ID).catch(() => {})
    await shop.wait(reached.promise)
    isAlive = false
    await shop.wait(dying.close({ withinMs: 0 }))

    await shop.work()

    await expectEnd(shop, { charged: ['old 5000'], calls: ['paid'], alerts: [] })
  })
}
