/** What our journals guarantee beyond `storeSuite`, which must not get stricter for other people's journals. */
import { createBillingClient, standard } from 'billonce'
import { acknowledgeAlert, findAlerts, listEntries, prune } from 'billonce/admin'
import type { JournalStore } from 'billonce/extend'
import { createFakeApi } from 'billonce/testing'
import { expect, onTestFinished, test } from 'vitest'
import { sampleEntry } from '../../src/testing/store-suite.ts'
import type { StoreLocation } from '../../src/testing/store-suite.ts'

type CreatePlace = () => StoreLocation | Promise<StoreLocation>

async function openTwice(createPlace: CreatePlace): Promise<readonly [JournalStore, JournalStore]> {
  const place = await createPlace()
  const stores = [await place.open(), await place.open()] as const
  onTestFinished(async () => {
    await Promise.all(stores.map((store) => store.close()))
    await place.dispose()
  })
  return stores
}

/** Look-ups read only the newest entries, and would otherwise miss an old order's new payment session. */
export function testListingOrder(createPlace: CreatePlace): void {
  test('lists by the age of each entry, not of its operation', async () => {
    const [store] = await openTwice(createPlace)
    const entries = ['b1', 'a1', 'c1', 'b2', 'd1', 'a2', 'b3'].map((key, index) =>
      sampleEntry({ key, operationId: key[0]!, revision: Number(key[1]), namedAtMs: 1_760_000_000_000 + index }),
    )

    for (const entry of entries) await store.insert(entry, await store.history(entry))
    const { endpoint, scope } = entries[0]!
    const keys = entries.map(({ key }) => key)
    for (const method of ['list', 'listDeliverable', 'listNewest'] as const) {
      if (!store[method]) continue
      for (const limit of [1, 2, 10]) {
        const listed: string[] = []
        let after: string | undefined
        do {
          const page = await store[method]({ endpoint, scope }, limit, after)
          listed.push(...page.entries.map(({ key }) => key))
          after = page.next
        } while (after !== undefined)
        expect(listed, `${method} by ${limit}`).toEqual(method === 'listNewest' ? keys.toReversed() : keys)
      }
    }
  })
}

/** A page of the usual number of rows would exhaust the heap if each has a megabyte. */
export function testLargeEntries(createPlace: CreatePlace): void {
  test('ends a page early if its entries are large, and skips none', { tags: 'full', timeout: 120_000 }, async () => {
    const [store] = await openTwice(createPlace)
    const entries = Array.from({ length: 22 }, (_, index) => {
      const isLarge = index >= 3 && index < 19
      const [key, namedAtMs] = [`key-${index}`, 1_760_000_000_000 + index]
      return sampleEntry({ key, operationId: key, namedAtMs, body: 'x'.repeat(isLarge ? 1_000_000 : 10) })
    })
    for (const entry of entries) await store.insert(entry, [])
    const { endpoint, scope } = entries[0]!
    const keys = entries.map(({ key }) => key)

    const listings = {
      deliverable: (after?: string) => store.listDeliverable({ endpoint, scope }, 256, after),
      open: (after?: string) => store.list({ endpoint, scope, states: ['pending', 'sending'] }, 256, after),
      all: (after?: string) => store.list({}, 256, after),
    }
    for (const [name, list] of Object.entries(listings)) {
      const first = await list()
      const second = await list(first.next)

      expect(first.entries, name).toHaveLength(15)
      expect(
        [...first.entries, ...second.entries].map(({ key }) => key),
        name,
      ).toEqual(keys)
      expect(second.next, name).toBeUndefined()
    }
  })

  test('ends a page of prunable entries or of successes early too', { timeout: 120_000 }, async () => {
    const [store] = await openTwice(createPlace)
    const keys = Array.from({ length: 14 }, (_, index) => `key-${index + 10}`)
    for (const key of keys)
      await store.insert(sampleEntry({ key, operationId: key, state: 'succeeded', body: 'x'.repeat(1_000_000) }), [])
    const { endpoint, scope, kind } = sampleEntry()
    const due = { bodiesAtMs: 1_800_000_000_000, entriesAtMs: {} }

    // Without `listPrunable`, `prune` reads an ordinary listing.
    const list = (after?: string) =>
      store.listPrunable?.({ endpoint, scope }, due, 256, after) ?? store.list({ endpoint, scope }, 256, after)
    const first = await list()
    const second = await list(first.next)

    expect(first.entries).toHaveLength(12)
    expect([...first.entries, ...second.entries].map(({ key }) => key)).toEqual(keys)
    expect(second.next).toBeUndefined()

    if (!store.listSuccesses) return
    expect(await store.listSuccesses({ endpoint, scope, kind, atMs: 0, side: 'later' }, 256)).toHaveLength(12)
  })
}

/** Every journal but `mongoJournal` was released with this guarantee. */
export function testAtomicRemoval(createPlace: CreatePlace): void {
  test('removes several operations atomically while one is replaced', async () => {
    const stores = await openTwice(createPlace)

    for (let round = 0; round < 10; round++) {
      const entry = sampleEntry({ operationId: `order-${round}`, state: 'rejected' })
      const neighbour = sampleEntry({ operationId: `neighbour-${round}`, state: 'rejected' })
      for (const one of [entry, neighbour]) await stores[0].insert(one, [])
      const next = { ...entry, version: 2 }
      // Each round varies which call comes first, and which store gets it.
      const isReplace = (index: number) => (index + round) % 3 === 0
      const results = await Promise.all(
        Array.from({ length: 8 }, (_, index) => {
          const store = stores[(index + round) % 2]!
          return isReplace(index) ? store.replace(next) : store.remove([neighbour, entry])
        }),
      )
      expect(results.filter(Boolean)).toHaveLength(1)
      const left = await Promise.all([entry, neighbour].map(({ endpoint, key }) => stores[1].get(endpoint, key)))
      expect(left).toEqual(isReplace(results.indexOf(true)) ? [next, neighbour] : [undefined, undefined])
    }
  })
}

/** One process notes the signs that a 3-D Secure was paid, and another checks the alerts. */
export function testAcceptedAlerts(createPlace: CreatePlace): void {
  test('keeps the signs that an accepted charge may have been paid', async () => {
    const [journal, other] = await openTwice(createPlace)
    const waiting = { id: 'pay_1', status: 'requires_action' }
    let respond = (): Response => Response.json(waiting)
    const billing = createBillingClient({
      baseUrl: 'https://billing.test',
      scope: 'shop/test',
      credentials: {},
      dialect: standard({ lookUp: { path: () => 'found' } }),
      journal,
      fetch: async () => respond(),
    })
    onTestFinished(() => billing.close())
    const poll = async (json: object, status = 200) => {
      respond = () => Response.json(json, { status })
      await billing.resume()
    }
    const listAlerts = () => findAlerts(other, { olderThanMs: 0 })
    const readDoubt = async () => (await other.list({}, 1)).entries[0]?.notes?.doubt
    await billing.charge({ amount: 5000, currency: 'usd' }, { operationId: 'order-1' })

    await poll({}, 401)
    expect(await readDoubt()).toEqual({ failingSinceMs: expect.any(Number) })
    await poll(waiting)
    expect(await readDoubt()).toEqual({})

    for (const id of ['pay_0', 'pay_1']) {
      await poll({ id, status: 'succeeded', amount: 5030 })
      await expect.poll(listAlerts).toMatchObject([{ reason: 'unknown', detail: 'receipt-differs' }])

      for (const alert of await listAlerts())
        if ('key' in alert) await acknowledgeAlert(other, alert, { by: 'Ada', why: 'another payment' })
      await poll({ id, status: 'succeeded', amount: 5030 })
      expect(await listAlerts()).toEqual([])
    }
  })
}

export function testCustomerFilter(createPlace: CreatePlace): void {
  test("lists one customer's entries, also after pruning", async () => {
    const [journal] = await openTwice(createPlace)
    const { fetch } = createFakeApi()
    const billing = createBillingClient({
      baseUrl: 'https://billing.test',
      scope: 'shop/customers',
      credentials: {},
      journal,
      fetch,
    })
    onTestFinished(() => billing.close())
    for (const customer of ['cus_1', 'cus_10', undefined]) {
      const options = { operationId: customer ?? 'guest' }
      await billing.charge({ amount: 5000, currency: 'usd', customer }, options)
      await billing.recordUsage({ meter: 'pages', quantity: 1, customer }, options)
      await billing.consumeCredits({ amount: 1, account: customer }, options)
    }
    async function list() {
      const views = []
      for await (const view of listEntries(billing, { customer: 'cus_1', includeRequest: true })) views.push(view)
      return views
    }
    const expected = ['charge', 'usage', 'credits'].map((kind) => ({ kind, operationId: 'cus_1' }))

    expect(await list()).toMatchObject(expected)
    // An entry that was settled in this millisecond may need a second run.
    while ((await list()).some(({ request }) => request?.body)) await prune(billing, { bodiesAfterMs: 0 })
    expect(await list()).toMatchObject(expected)
  })
}
