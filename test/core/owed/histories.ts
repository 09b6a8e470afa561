/** What happens to a stored charge when its invoice changes. The journal's clock is set forward, so any journal will do. */
import { createBillingClient } from 'billonce'
import type { BillingClient, BillingClientOptions, IsOwed, Outcome, WriteOptions } from 'billonce'
import { findAlerts, reconcile, recordEvidence } from 'billonce/admin'
import { checkoutRoutes } from 'billonce/checkout'
import type { JournalStore } from 'billonce/extend'
import { createTenants } from 'billonce/tenants'
import { createFakeApi, loseResponse, status } from 'billonce/testing'
import type { FakeApi } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { expect, onTestFinished, test, vi } from 'vitest'
import { SCOPE } from '../../support/world.ts'

const ID = 'invoice-1'
const ref = { kind: 'charge', operationId: ID }
const MINUTE_MS = 60_000
const notApplied = { source: 'decision', by: 'Ada', why: 'not at the server', found: 'not-applied' } as const

interface Invoice {
  status: 'draft' | 'open' | 'paid' | 'void'
  amount: number
  /** The payment under this operation ID. A transfer leaves it out. */
  paidBy?: string
}

/** An application with the worker guide's `isOwed` and handler. */
async function openShop(store: JournalStore, hasTenants: boolean) {
  const fakeApi = createFakeApi()
  const invoice: Invoice = { status: 'open', amount: 1900 }
  const state = { aheadMs: 0, onRequest: () => {} }
  const handled: string[] = []

  const watchedApi: FakeApi = { ...fakeApi, handle: (request) => fakeApi.handle(request).finally(state.onRequest) }
  let server = await startServer(watchedApi)

  const isOwed = vi.fn<IsOwed>(
    ({ amount }) => (invoice.status === 'open' && invoice.amount === amount) || invoice.paidBy !== undefined,
  )
  const handle = (outcome: Outcome): void => {
    if (outcome.status !== 'succeeded') return void handled.push(outcome.status)

    const isClaimed = invoice.status === 'open' || invoice.paidBy === outcome.receipt.id
    if (isClaimed) Object.assign(invoice, { status: 'paid', paidBy: outcome.receipt.id })
    handled.push(isClaimed ? 'paid' : 'flagged')
  }

  const options = {
    baseUrl: server.url,
    journal: { ...store, clock: { look: async () => {}, atMs: (localMs) => localMs + state.aheadMs } },
    credentials: ({ scope }) => ({ scope, headers: {} }),
    retry: { maxAttempts: 3, baseDelayMs: 1 },
    isOwed,
    onSettled: { charge: handle },
  } satisfies Partial<BillingClientOptions>
  const root = hasTenants ? createTenants(options) : createBillingClient({ ...options, scope: SCOPE })
  const billing: BillingClient = 'client' in root ? root.client(SCOPE) : root

  const warned = vi.spyOn(console, 'warn').mockReturnValue()
  onTestFinished(async () => {
    await root.close()
    await server.close()
    warned.mockRestore()
  })

  return {
    billing,
    fakeApi,
    invoice,
    state,
    handled,
    isOwed,
    charge: (paymentMethod = 'pm_card', more: Pick<WriteOptions, 'tryAgain'> = {}) =>
      billing.charge({ amount: invoice.amount, currency: 'eur', paymentMethod }, { operationId: ID, ...more }),
    /** Closes the server's port while `work` runs. */
    async whileRefusing(work: () => Promise<Outcome>) {
      await server.close()
      const outcome = await work()
      server = await startServer(watchedApi, { port: Number(new URL(server.url).port) })
      return outcome
    },
    /** Ends the faults, and runs a pass some minutes later. */
    async recover(minutes = 5) {
      fakeApi.faults.clear()
      state.aheadMs += minutes * MINUTE_MS
      await root.resume()
    },
    listCharged: () => fakeApi.ledger.effects.map(({ params }) => params['amount']),
    listAlerts: async () =>
      (await findAlerts(billing, { olderThanMs: 0 })).map(
        (alert) => `${alert.reason} ${'detail' in alert && alert.detail}`,
      ),
  }
}

type Shop = Awaited<ReturnType<typeof openShop>>

/** Calls that certainly have no effect. */
const UNSENT: Record<string, (shop: Shop) => Promise<Outcome>> = {
  'refused connections': (shop) => shop.whileRefusing(shop.charge),
  'a 429'(shop) {
    shop.fakeApi.faults.add(status(429))
    return shop.charge()
  },
}
const CHANGES = {
  voided: { status: 'void' },
  'paid by transfer': { status: 'paid' },
  repriced: { amount: 2500 },
} as const

export function testHistories(openJournal: () => Promise<JournalStore>, { hasTenants = false } = {}): void {
  const setUp = async () => await openShop(await openJournal(), hasTenants)

  for (const [fault, charge] of Object.entries(UNSENT)) {
    test.each(['voided', 'paid by transfer'] as const)(
      `after ${fault}, cancels an invoice that was %s`,
      async (how) => {
        const shop = await setUp()
        expect((await charge(shop)).status).toBe('deferred')

        Object.assign(shop.invoice, CHANGES[how])
        await shop.recover()

        expect(shop.isOwed).toHaveBeenLastCalledWith({ operationId: ID, scope: SCOPE, amount: 1900, currency: 'eur' })
        expect(await shop.billing.find(ref)).toMatchObject({ status: 'canceled', by: 'superseded' })
        expect(shop.listCharged()).toEqual([])
        expect(shop.handled).toEqual(['canceled'])
        expect(await shop.listAlerts()).toEqual([])
      },
    )
  }

  test.each([1900, 2500])('charges a canceled invoice once when it is open again for %i', async (amount) => {
    const shop = await setUp()
    shop.fakeApi.faults.add(status(429))
    await shop.charge()
    shop.invoice.status = 'void'
    await shop.recover()

    Object.assign(shop.invoice, { status: 'open', amount })
    await shop.charge()
    await shop.charge()

    expect(shop.listCharged()).toEqual([amount])
    expect(shop.handled).toEqual(['canceled', 'paid'])
  })

  test.each(['voided', 'paid by transfer', 'repriced'] as const)(
    'after a 502, stops an invoice that was %s as unknown',
    async (how) => {
      const shop = await setUp()
      shop.fakeApi.faults.add(status(502))
      await shop.charge()
      const sent = shop.fakeApi.ledger.requests.length

      Object.assign(shop.invoice, CHANGES[how])
      await shop.recover()

      expect(shop.fakeApi.ledger.requests).toHaveLength(sent)
      expect(await shop.listAlerts()).toEqual(['unknown superseded'])
      expect(shop.handled).toEqual([])

      await reconcile(shop.billing, async () => ({ found: 'nothing', conclusive: true }))
      shop.state.aheadMs += MINUTE_MS
      expect(await shop.listAlerts(), 'a new price would otherwise stay unbilled').toEqual(['rejected not-applied'])
    },
  )

  test('fetches the lost receipt of a charge that has paid the invoice', async () => {
    const shop = await setUp()
    shop.fakeApi.faults.add(loseResponse())
    shop.state.onRequest = () =>
      Object.assign(shop.invoice, { status: 'paid', paidBy: shop.fakeApi.ledger.effects[0]?.id })
    await shop.charge()

    await shop.recover()

    expect(shop.listCharged()).toEqual([1900])
    expect(shop.handled).toEqual(['paid'])
    expect(await shop.listAlerts()).toEqual([])
  })

  test('runs the handler on evidence, after a wrong false has stopped a paid charge', async () => {
    const shop = await setUp()
    shop.fakeApi.faults.add(loseResponse())
    await shop.charge()
    shop.isOwed.mockReturnValue(false)

    await shop.recover()
    expect(await shop.listAlerts()).toEqual(['unknown superseded'])

    const receipt = shop.fakeApi.ledger.effects[0]!.receipt
    await reconcile(shop.billing, async () => ({ found: 'applied', receipt }))
    await shop.recover()
    expect(shop.handled).toEqual(['paid'])
    expect(await shop.listAlerts()).toEqual([])
  })

  test.each([
    ['during its attempt', []],
    ['just before the retry of a lost request', [status(502, { request: 1 })]],
  ])('lets the handler flag an invoice that was voided %s', async (_, faults) => {
    const shop = await setUp()
    shop.fakeApi.faults.add(...faults)
    shop.state.onRequest = () => void (shop.invoice.status = 'void')

    await shop.charge()

    expect(shop.listCharged()).toEqual([1900])
    expect(shop.handled).toEqual(['flagged'])
  })

  test("does not resend a checkout's order that was repriced during a 503, and takes the new price later", async () => {
    const shop = await setUp()
    const routes = checkoutRoutes(shop.billing, { order: () => ({ amount: shop.invoice.amount, currency: 'eur' }) })
    const click = (key: string) =>
      routes.handle(
        new Request('https://shop.test/billing/charges', {
          method: 'POST',
          headers: { 'content-type': 'application/json', 'idempotency-key': key },
          body: JSON.stringify({ operationId: ID, amount: shop.invoice.amount, currency: 'eur', paymentMethod: key }),
        }),
      )
    shop.fakeApi.faults.add(status(503))
    await click('first')

    shop.invoice.amount = 2500
    await shop.recover()
    await click('second')
    expect(shop.listCharged()).toEqual([])
    expect(await shop.listAlerts()).toEqual(['unknown superseded'])

    await recordEvidence(shop.billing, ref, notApplied)
    await click('third')
    expect(shop.listCharged()).toEqual([2500])
  })

  test('charges an invoice once that was queued before its commit', async () => {
    const shop = await setUp()
    shop.invoice.status = 'draft'
    await shop.billing.charge({ amount: 1900, currency: 'eur' }, { operationId: ID, background: true })
    await shop.recover(0)
    expect(shop.isOwed).toHaveReturnedWith(false)

    shop.invoice.status = 'open'
    await shop.recover()

    expect(shop.listCharged()).toEqual([1900])
    expect(shop.handled).toEqual(['paid'])
  })

  test('returns the old success for an invoice that was refunded and reopened', async () => {
    const shop = await setUp()
    const paid = await shop.charge()
    Object.assign(shop.invoice, { status: 'open', paidBy: undefined })

    const again = await shop.charge('pm_other', { tryAgain: true })

    expect(again).toMatchObject({ status: 'succeeded', key: paid.key })
    expect(shop.listCharged()).toEqual([1900])
    expect(shop.invoice.status).toBe('open')
  })
}
