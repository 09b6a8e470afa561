/**
 * A Worker with a client and `stripePayments` at module level. The path chooses the call. With `?leave`, the Worker
 * responds when the test says so, whether or not the call has finished.
 */
import { createBillingClient, defineWrite } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { listEntries } from 'billonce/admin'
import { sqlJournal } from 'billonce/stores/sql'
import type { SqlDriver } from 'billonce/stores/sql'
import { stripePayments } from 'billonce/stripe'

type WaitUntil = NonNullable<BillingClientOptions['waitUntil']>

const gift = defineWrite({
  kind: 'gift',
  path: 'v1/charges',
  method: 'POST',
  readParams: (params: { amount: number; currency: string }) => params,
  readReceipt: (reply) => (typeof reply['id'] === 'string' ? { id: reply['id'], reply } : undefined),
})

export function createShop(driver: SqlDriver, waitUntil?: WaitUntil): object {
  const shared = { scope: 'shop/test', journal: sqlJournal(driver), waitUntil }
  const clientOptions = { ...shared, baseUrl: 'https://billing.test', retry: { baseDelayMs: 20 } }
  const billing = createBillingClient(clientOptions)
  const states: string[] = []
  billing.subscribe((event) => event.type === 'state' && states.push(event.to))
  const payments = stripePayments({
    ...shared,
    secretKey: 'sk_test_1',
    returnUrl: 'https://shop.test/',
    order: () => undefined,
    onPaid: async (id) => await (await fetch(`https://shop.test/paid/${id}`)).text(),
  })
  const coffee = { amount: 450, currency: 'eur' }

  return {
    async fetch(request: Request, _: unknown, context: { waitUntil: WaitUntil }) {
      const { pathname, searchParams } = new URL(request.url)
      const [, name = '', operationId = '', paymentMethod = ''] = pathname.split('/')
      const calls: Record<string, () => Promise<unknown>> = {
        charge: () => billing.charge(coffee, { operationId }),
        queue: () => billing.charge(coffee, { operationId, background: true }),
        gift: () => billing.write(gift, coffee, { operationId, background: true }),
        resume: () => billing.resume({ deadlineMs: 20_000 }),
        close: () => Promise.all([billing.close(), payments.close()]),
        events: () => Promise.resolve(states),
        async list() {
          const found: string[] = []
          for await (const { state } of listEntries(billing)) found.push(state)
          return found
        },
        rent: () => payments.charge(operationId, { ...coffee, customer: 'cus_1', paymentMethod }),
        'resume-payments': () => payments.resume(),
        unbound: () =>
          createBillingClient({ ...clientOptions, waitUntil: context.waitUntil }).charge(coffee, { operationId }),
        'no-journal': () =>
          createBillingClient({ ...clientOptions, journal: undefined }).charge(coffee, { operationId }),
      }
      const call = calls[name]?.().catch(String)
      const leaving = searchParams.has('leave') ? [fetch('https://shop.test/leave').then(() => 'left')] : []
      return Response.json((await Promise.race([call, ...leaving])) ?? null)
    },
  }
}
