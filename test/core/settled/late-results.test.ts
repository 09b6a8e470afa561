/** A charge reaches its handler however late it succeeds, and whichever process settles it. */
import { createBillingClient, jsonWrite, memoryJournal, standard } from 'billonce'
import {
  acknowledgeAlert,
  findAlerts,
  prune,
  reconcile,
  recordEvidence,
  retryOperation,
  retryRejected,
} from 'billonce/admin'
import { meter } from 'billonce/meter'
import { loseResponse, status, wrongReceipt } from 'billonce/testing'
import { describe, expect, expectTypeOf, test } from 'vitest'
import { BASE_URL, coffee, advanceTime, SCOPE, settled, listAllEntries, virtualTime } from '../../support/world.ts'
import { createJournalError, interceptJournal, startCrashableClient } from '../delivery/fault-injection.ts'
import type { CrashPoint } from '../delivery/fault-injection.ts'
import { byAda, declined, fail, hang, listAlerts, MINUTE_MS, order, orderRef, setUpShop } from './shop.ts'
import { signedOut, withoutHandler } from './shop.ts'

virtualTime()

const DAY_MS = 86_400_000
const shipped = ['order-1 succeeded']

describe('the order ships once', () => {
  test('before the call returns, if nothing goes wrong', async () => {
    const { billing, shop, journal } = setUpShop()
    billing.start()
    await settled(billing.charge(coffee, order).then(() => expect(shop.handled).toEqual(shipped)))
    await settled(billing.charge(coffee, order))
    await advanceTime(60 * MINUTE_MS)
    expect(shop.begun).toEqual(shipped)
    expect(await listAlerts(journal)).toEqual([])
  })

  test.each([
    ['an outage that outlasts the call', status(503, { times: 7 })],
    ['a 429', status(429, { times: 1 })],
    ['an expired API key', status(401, { times: 2 })],
  ])('after %s', async (_, fault) => {
    const { billing, shop, fakeApi } = setUpShop({ fakeApi: { faults: [fault] } })
    billing.start()
    expect((await settled(billing.charge(coffee, order))).status).not.toBe('succeeded')
    expect(shop.begun).toEqual([])
    await advanceTime(30 * MINUTE_MS)
    expect(shop.begun).toEqual(shipped)
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test.each<[string, CrashPoint, number]>([
    ['in flight', { at: 'fetch', call: 1, side: 'after' }, 1],
    ['before the receipt is stored', { at: 'replace', call: 1, side: 'before' }, 1],
    ['just after the receipt is stored', { at: 'replace', call: 1, side: 'after' }, 1],
    ['before "done" is stored', { at: 'replace', call: 2, side: 'before' }, 2],
    ['after "done" is stored', { at: 'replace', call: 2, side: 'after' }, 1],
  ])('after a crash %s', async (_, point, runs) => {
    const world = setUpShop()
    const { billing, shop, fakeApi } = world
    const dying = startCrashableClient(world, { onSettled: shop.onSettled }, point)
    void dying.billing.charge(coffee, order).catch(() => {})

    await advanceTime(0)
    expect(dying.isDead()).toBe(true)

    billing.start()
    await advanceTime(10 * MINUTE_MS)
    expect(shop.handled).toEqual(Array(runs).fill(shipped[0]))
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('after her own database was away when the receipt came', async () => {
    const { billing, shop, fakeApi } = setUpShop()
    billing.start()
    shop.work = fail

    expect((await settled(billing.charge(coffee, order))).status).toBe('succeeded')

    shop.work = () => {}
    await advanceTime(3000)
    expect(shop.handled).toEqual(shipped)
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test('within a minute after a process without the handler has settled it', async () => {
    const { billing, shop, leaveDue } = setUpShop({ client: signedOut })
    billing.start()
    await advanceTime(1000)
    await leaveDue('order-1', { credentials: {} })
    expect(shop.begun).toEqual([])
    await advanceTime(MINUTE_MS)
    expect(shop.begun).toEqual(shipped)
  })

  test('after the journal failed to store the receipt that the caller got', async () => {
    let isFailing = true
    const journal = interceptJournal(memoryJournal(), async ({ method }, run) => {
      if (method === 'replace' && isFailing) throw createJournalError()
      return await run()
    })
    const { billing, shop } = setUpShop({ journal })

    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', durable: false })
    expect(shop.begun).toEqual([])

    isFailing = false
    expect(await settled(billing.resume())).toMatchObject({ succeeded: 1, handlersDue: 0 })
    expect(shop.begun).toEqual(shipped)
  })
})

describe('what a handler gets', () => {
  test('the same outcome and request, whether it is prompt or late, and no secret', async () => {
    const { billing, shop, fakeApi } = setUpShop()
    fakeApi.faults.add(wrongReceipt({ fields: { client_secret: 'pi_secret' } }))
    shop.work = fail

    const returned = await settled(billing.charge(coffee, order))
    await settled(billing.resume())
    const [prompt, late] = shop.calls
    expect(prompt).toEqual(late)
    expect(prompt).toEqual([
      await billing.find(orderRef),
      { scope: SCOPE, subject: null, request: { method: 'POST', path: 'v1/charges', body: coffee } },
    ])
    expect(JSON.stringify(returned)).toContain('pi_secret')
    expect(JSON.stringify(prompt)).not.toContain('pi_secret')
  })

  test('typed outcomes, and those of a custom write without a JSON body', async () => {
    const { fakeApi } = setUpShop()
    const got: unknown[] = []
    const encode = () => ({ path: 'v1/usage', body: 'meter=pages', contentType: 'text/plain' })
    const note = jsonWrite<{ till: string }>({ kind: 'note', path: 'v1/usage', subject: 'till', encode })
    const billing = createBillingClient({
      baseUrl: BASE_URL,
      scope: SCOPE,
      journal: memoryJournal(),
      fetch: fakeApi.fetch,
      writes: [note],
      onSettled: {
        credits(outcome) {
          expectTypeOf(outcome.status).toEqualTypeOf<'succeeded' | 'rejected' | 'canceled'>()
          if (outcome.status === 'succeeded') got.push(outcome.receipt.balance)
        },
        note: (outcome, write) => got.push(outcome.status, write),
      },
    })

    await settled(billing.consumeCredits({ amount: 4 }, order))
    await settled(billing.write(note, { till: 'front' }, order))
    await settled(billing.charge(coffee, order))
    const write = { scope: SCOPE, subject: 'front', request: { method: 'POST', path: 'v1/usage' } }
    expect(got).toStrictEqual([999_996, 'rejected', write])
  })

  test.each([
    [{ charges: () => {} }, /onSettled\.charges is not a kind of write\. Use charge, usage, credits/],
    [{ charge: 'ship' }, /onSettled\.charge must be a function/],
    [() => {}, /onSettled must be an object/],
  ])('the client rejects %o', (onSettled, message) => {
    expect(() => setUpShop({ client: { onSettled: onSettled as never } })).toThrow(message)
  })

  test('a method of a class is called on its object', async () => {
    class Shipping {
      readonly #parcels: string[]
      constructor(parcels: string[]) {
        this.#parcels = parcels
      }
      charge({ operationId }: { operationId: string }): void {
        this.#parcels.push(operationId)
      }
    }
    const parcels: string[] = []
    const { billing } = setUpShop({ client: { onSettled: new Shipping(parcels) } })

    await settled(billing.charge(coffee, order))
    expect(parcels).toEqual(['order-1'])
  })
})

describe('which outcomes are handled', () => {
  test('a cancellation, and the success after it is reopened', async () => {
    const { billing, anotherClient, shop } = setUpShop()
    await settled(anotherClient(signedOut).charge(coffee, order))
    await settled(billing.cancel(orderRef).then(() => expect(shop.handled).toEqual(['order-1 canceled'])))
    await settled(anotherClient(withoutHandler).charge(coffee, { ...order, reopen: true }))
    await settled(billing.resume())
    expect(shop.begun).toEqual(['order-1 canceled', ...shipped])
  })

  test('an expiry, and the success of a retry by a process without the handler', async () => {
    const { billing, anotherClient, shop } = setUpShop({ client: signedOut })
    await settled(billing.charge(coffee, order))
    await advanceTime(120 * MINUTE_MS)
    await settled(billing.resume())
    await settled(retryOperation(anotherClient({ ...withoutHandler, credentials: {} }), orderRef, byAda))
    await settled(billing.resume())
    expect(shop.begun).toEqual(['order-1 canceled', ...shipped])
  })

  test('nothing while a write is accepted or unknown, and then what evidence says', async () => {
    const { billing, shop, fakeApi } = setUpShop()
    billing.start()

    await settled(billing.charge({ ...coffee, paymentMethod: 'pm_processing' }, order))
    fakeApi.faults.add(wrongReceipt({ fields: { amount: 1 } }))
    await settled(billing.charge(coffee, { operationId: 'order-2' }))
    await advanceTime(10 * MINUTE_MS)
    expect(shop.begun).toEqual([])

    shop.work = () => new Promise((resolve) => setTimeout(resolve, 1000))
    await settled(recordEvidence(billing, orderRef, { source: 'webhook', found: 'not-applied' }))
    expect(shop.handled).toEqual(['order-1 rejected'])

    await settled(reconcile(billing, (entry) => ({ found: 'applied', receipt: { id: entry.key } })))
    expect(shop.handled).toEqual(['order-1 rejected', 'order-2 succeeded'])
  })

  test('nothing while it is contradicted, and then the decision', async () => {
    const { billing, anotherClient, shop, journal, leaveDue } = setUpShop()
    await leaveDue('order-1')
    await settled(recordEvidence(billing, orderRef, { source: 'webhook', found: 'not-applied' }))
    expect(await settled(billing.resume())).toMatchObject({ handlersDue: 0 })
    expect(await listAlerts(journal, 0)).toEqual(['contradicted'])
    await settled(recordEvidence(anotherClient(), orderRef, { source: 'decision', ...byAda, found: 'not-applied' }))
    expect(shop.begun).toEqual(['order-1 rejected'])
  })

  test('a decision that overturns a handled success', async () => {
    const { billing, anotherClient, shop } = setUpShop()
    const support = anotherClient(withoutHandler)
    await settled(billing.charge(coffee, order))
    await settled(recordEvidence(support, orderRef, { source: 'webhook', found: 'not-applied' }))
    await settled(recordEvidence(support, orderRef, { source: 'decision', ...byAda, found: 'not-applied' }))
    await settled(billing.resume())
    expect(shop.begun).toEqual([...shipped, 'order-1 rejected'])
  })

  test('a rejection, and the success of the next revision', async () => {
    const { billing, shop } = setUpShop()
    await settled(billing.charge(declined, order))
    await settled(billing.charge(coffee, { ...order, revision: 2 }))
    expect(shop.handled).toEqual(['order-1 rejected', ...shipped])
  })

  test.each(['call', 'retry'])(
    'no rejection that a %s without the handler has replaced, but the next revision',
    async (by) => {
      const { billing, anotherClient, shop, fakeApi, journal } = setUpShop({ client: { operationIds: 'local' } })
      fakeApi.faults.add(status(400, { times: 1, body: { error: { code: 'bad_deploy' } } }))
      shop.work = fail

      await settled(billing.charge(coffee, order))
      const support = anotherClient(withoutHandler)
      await advanceTime(5 * MINUTE_MS)
      await settled(
        by === 'call' ? support.charge(coffee, { ...order, revision: 2 }) : retryRejected(support, orderRef),
      )
      shop.work = () => {}
      expect(await settled(billing.resume())).toMatchObject({ handlersDue: 0 })
      expect(shop.handled).toEqual(shipped)
      expect((await journal.listUnhandled?.({}, 10))?.entries).toEqual([])
    },
  )

  test('no cancellation while another revision may have worked', async () => {
    const { billing, anotherClient, shop, fakeApi, journal } = setUpShop()
    // With such a server, a second card may be tried while the first is open.
    const dialect = { ...standard(), takesByName: true }
    fakeApi.faults.add(loseResponse({ times: 1 }))

    await settled(anotherClient({ dialect, retry: { maxAttempts: 1 } }).charge(coffee, order))
    const page = anotherClient({ dialect, ...signedOut })
    await settled(page.charge({ ...coffee, paymentMethod: 'pm_other' }, order))
    await settled(page.cancel({ ...orderRef, revision: 2 }))
    await advanceTime(40 * MINUTE_MS)
    expect(await billing.find(orderRef)).toMatchObject({ status: 'unknown' })
    expect(await listAlerts(journal)).not.toContain('callback-due')
    expect(await settled(page.resume())).toMatchObject({ handlersDue: 0 })
    expect(shop.begun).toEqual([])

    const evidence = { source: 'webhook', found: 'applied', receipt: { id: 'ch_1' } } as const
    await settled(recordEvidence(page, { ...orderRef, revision: 1 }, evidence))
    await settled(page.resume())
    expect(shop.begun).toEqual(shipped)
  })

  test('adding a handler replays no history, and reaches the writes that are still open', async () => {
    const { billing, anotherClient, shop } = setUpShop()
    const [old, oldOffline] = [anotherClient(withoutHandler), anotherClient({ ...withoutHandler, ...signedOut })]

    await settled(old.charge(coffee, { operationId: 'paid' }))
    await settled(old.charge(declined, { operationId: 'declined' }))
    await settled(oldOffline.charge(coffee, order))
    await settled(billing.charge(coffee, { operationId: 'paid' }))
    const confirmation = { source: 'webhook', found: 'not-applied' } as const
    await settled(recordEvidence(billing, { kind: 'charge', operationId: 'declined' }, confirmation))
    await settled(billing.resume())
    expect(shop.begun).toEqual(shipped)
  })

  test('only by a client of the same scope and endpoint', async () => {
    const { anotherClient, shop, leaveDue } = setUpShop({ client: { endpoint: 'api' } })
    await leaveDue('order-1')
    anotherClient({ scope: 'org_7/test' }).start()
    anotherClient({ endpoint: 'other-api' }).start()
    expect(await settled(anotherClient({ onSettled: { usage: hang } }).resume())).toMatchObject({ handlersDue: 0 })
    await advanceTime(5 * MINUTE_MS)
    expect(shop.begun).toEqual([])
  })

  test("a meter's batch once, also if a process without the handler sends it", async () => {
    const { billing, anotherClient, shop } = setUpShop()
    const exports = meter(billing, 'exports')

    await settled(exports.add(2))
    await settled(exports.add(3))
    await settled(billing.close())
    await settled(anotherClient(withoutHandler).resume())
    await settled(anotherClient().resume())
    expect(shop.calls).toMatchObject([
      [{ status: 'succeeded' }, { subject: 'exports', request: { body: { quantity: 5 } } }],
    ])
  })

  test('not the placeholder of a failed add()', async () => {
    let failures = 1
    const journal = interceptJournal(memoryJournal(), async ({ method }, run) => {
      if (method === 'insert' && failures-- > 0) throw createJournalError()
      return await run()
    })
    const { billing, shop } = setUpShop({ journal })

    await expect(settled(meter(billing, 'exports').add())).rejects.toMatchObject({ counted: 'no' })
    expect(await listAllEntries(billing)).toMatchObject([{ state: 'canceled' }])

    await settled(billing.resume())
    expect(shop.begun).toEqual([])
  })

  test('prune keeps a due entry whole, even after its alert was acknowledged', async () => {
    const { billing, shop, journal } = setUpShop()
    shop.work = fail

    await settled(billing.recordUsage({ meter: 'exports', quantity: 3 }, order))
    await advanceTime(50 * DAY_MS)
    const [alert] = await findAlerts(journal)
    if (alert && 'key' in alert) await acknowledgeAlert(journal, alert, byAda)
    expect(await settled(prune(billing))).toEqual({ bodies: 0, operations: 0 })

    shop.work = () => {}
    await settled(billing.resume())
    expect(shop.calls.at(-1)?.[1].request.body).toMatchObject({ quantity: 3 })
    expect(await settled(prune(billing))).toEqual({ bodies: 0, operations: 1 })
  })
})
