/** A job repeats a renewal whose create request Stripe rejects. */
import { memoryJournal } from 'billonce'
import { findAlerts } from 'billonce/admin'
import type { Order, StripePayments } from 'billonce/stripe'
import { savedFailure } from 'billonce/testing'
import { expect, test, vi } from 'vitest'
import { casesOfRun } from '../../../support/length.ts'
import { hasReleases } from '../../../support/releases.ts'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { chairs, entryOf, openShop } from '../shop.ts'
import { backUp, restore } from '../simulation/database.ts'
import { loadPayments } from '../simulation/releases.ts'
import {
  DAY_MS,
  DEBIT,
  expiredKey,
  ID,
  lastIntent,
  MINUTE_MS,
  runCron,
  runDyingJob,
  runJob,
  saveCard,
  stripeError,
  VISA,
} from './actions.ts'

virtualTime()

const rejectParam = (param: string) => stripeError(400, { code: 'resource_missing', param }, { kind: 'create' })

/** Repeats the job until its latest revision, the 13th, is the first whose key may be used again. */
async function setUp(fault = rejectParam('customer'), method = VISA) {
  const shop = openShop({ stripe: { faults: [fault] } })
  const card = saveCard(shop, method)
  const getRevision = async (): Promise<number | undefined> => (await entryOf(shop))?.revision

  for (let run = 1; run <= 13; run += 1) {
    await runJob(shop, card)
    expect(await getRevision()).toBe(run)
  }

  const expectOneBodyForEachKey = (): void => {
    const creates = shop.stripe.ledger.requests.filter(({ kind }) => kind === 'create')
    const keys = new Set(creates.map(({ key }) => key))
    expect(new Set(creates.map(({ key, body }) => `${key} ${body}`)).size).toBe(keys.size)
  }
  const expectPaidOnce = (): void => {
    expect(shop.stripe.ledger.charges).toHaveLength(1)
    expect(shop.told).toEqual([ID])
    expect(shop.failed).toEqual([])
    expectOneBodyForEachKey()
  }

  return { shop, card, getRevision, expectPaidOnce }
}

test.for([
  ['a deleted customer', rejectParam('customer'), 'refused'],
  ['a removed card', rejectParam('payment_method'), 'declined'],
  ['an expired key', expiredKey(), 'refused'],
] as const)('a day of runs with %s leaves 64 revisions instead of 301', { tags: 'full' }, async ([, fault, status]) => {
  const { shop, card, getRevision, expectPaidOnce } = await setUp(fault)

  for (let run = 0; run < 288; run += 1) {
    await advanceTime(5 * MINUTE_MS)
    expect(await runJob(shop, card)).toMatchObject({ status })
  }
  expect(await getRevision()).toBe(64)
  expect((await entryOf(shop))?.evidence).toHaveLength(1)
  expect(JSON.stringify(await entryOf(shop))).not.toContain(card)

  shop.stripe.faults.clear()
  expect(await runJob(shop, card)).toMatchObject({ status: 'paid' })
  expectPaidOnce()

  expect(await runJob(shop, card, shop.newBackend({ journal: memoryJournal() }))).toMatchObject({ status: 'paid' })
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test('uses each key for a minute longer than the one before', { tags: 'full' }, async () => {
  const { shop, card, getRevision } = await setUp()
  const revisions = []

  for (let minute = 0; minute < 7; minute += 1) {
    await runJob(shop, card)
    revisions.push(await getRevision())
    await advanceTime(MINUTE_MS)
  }
  expect(revisions).toEqual([13, 14, 14, 15, 15, 15, 16])
})

test.for(
  casesOfRun<[string, Partial<Order>]>([
    ['card', {}],
    ['price', { amount: 4000 }],
    ['transfer', { stripe: { transfer_data: { destination: 'acct_2' } } }],
    ['connected account', { account: 'acct_2' }],
    ['metadata', { stripe: { metadata: { run: '14' } } }],
  ]),
)('another %s gets a new key at once', async ([what, change]) => {
  const { shop, card, getRevision } = await setUp()
  shop.orders.set(ID, { ...chairs, ...change })
  const replace = vi.spyOn(shop.journal, 'replace')

  await runJob(shop, what === 'card' ? saveCard(shop, VISA) : card)
  expect(await getRevision()).toBe(14)
  expect(replace.mock.calls.filter(([entry]) => entry.revision === 13)).toEqual([])
})

test.for(
  casesOfRun([
    ['a 500', savedFailure(500, { kind: 'create', times: 1 })],
    ['a key conflict', stripeError(400, { type: 'idempotency_error' }, { kind: 'create', times: 1 })],
  ] as const),
)('%s under a reused key gets a new key at once', async ([, fault]) => {
  const { shop, card, getRevision, expectPaidOnce } = await setUp()
  shop.stripe.faults.clear()
  shop.stripe.faults.add(fault)

  expect(await runJob(shop, card)).toMatchObject({ status: 'paid' })
  expect(await getRevision()).toBe(14)
  expectPaidOnce()
})

test.for(casesOfRun(['before create', 'after create', 'after confirm'] as const))(
  'resume finishes a job that dies %s under a reused key',
  async (at) => {
    const { shop, card, getRevision, expectPaidOnce } = await setUp()
    shop.stripe.faults.clear()

    await runDyingJob(shop, card, at)
    await runCron(shop)

    expect(await getRevision()).toBe(13)
    expectPaidOnce()
  },
)

test('stores the attempt in the write that reopens the draft', { tags: 'full' }, async () => {
  const { shop, card } = await setUp()
  const replace = vi.spyOn(shop.journal, 'replace')

  await runJob(shop, card)
  expect(replace.mock.calls[0]).toMatchObject([{ revision: 13, state: 'pending', attempts: [{ result: 'not-sent' }] }])
})

test.for(
  casesOfRun([
    ['has got a 500', savedFailure(500, { kind: 'create' }), () => {}],
    ['still owes onFailed', rejectParam('customer'), () => Promise.reject(new Error('The mail server is down.'))],
  ] as const),
)('does not reuse a key under which resume %s', { tags: 'full' }, async ([, fault, onFailed]) => {
  const { shop, card, getRevision } = await setUp()
  // The key of the 20th revision lasts eight minutes.
  for (let revision = 14; revision < 20; revision += 1) await runJob(shop, saveCard(shop, VISA))
  await runJob(shop, card)
  await runDyingJob(shop, card, 'before create')

  const worker = shop.newBackend({ onFailed })
  shop.stripe.faults.clear()
  shop.stripe.faults.add(fault)
  await advanceTime(2 * MINUTE_MS)
  await settled(worker.resume())
  expect(await getRevision()).toBe(20)

  const { key } = (await entryOf(shop))!
  const sentBefore = shop.stripe.ledger.requests.length
  await runJob(shop, card, worker)
  expect(shop.stripe.ledger.requests.slice(sentBefore).filter((request) => request.key === key)).toEqual([])
})

test('a run under an old key raises no alert while it is in flight', async () => {
  const { shop, card, getRevision } = await setUp()
  await advanceTime(50_000)
  await runDyingJob(shop, card, 'before create')

  expect(await getRevision()).toBe(13)
  expect(await settled(findAlerts(shop.journal, { olderThanMs: 30_000 }))).toEqual([])
})

test(
  'restore reports a debit that has failed under a key which the backup has as rejected',
  { tags: 'full' },
  async () => {
    const { shop, card } = await setUp(rejectParam('customer'), DEBIT)
    const [backup, since] = [await backUp(shop.journal), new Date()]
    shop.stripe.faults.clear()
    expect(await runJob(shop, card)).toMatchObject({ status: 'processing' })
    await advanceTime(3 * DAY_MS)
    shop.stripe.settle(lastIntent(shop), 'failed')

    const journal = await restore(backup)
    await settled(shop.newBackend({ journal }).restore({ since }))
    await runCron(shop, journal)

    expect(shop.failed).toHaveLength(1)
  },
)

test.skipIf(!hasReleases())('does not reuse a key that 0.13.0 has used', { tags: 'full' }, async () => {
  const { shop, card, getRevision, expectPaidOnce } = await setUp()
  const previous: StripePayments = (await loadPayments('0.13.0'))({
    scope: 'shop/test',
    secretKey: 'sk_test_1',
    returnUrl: 'https://shop.example/thanks',
    journal: shop.journal,
    fetch: shop.stripe.fetch,
    order: (id) => shop.orders.get(id),
    onError() {},
  })

  await runJob(shop, saveCard(shop, VISA), previous)
  shop.stripe.faults.clear()
  await runJob(shop, card)

  expect(await getRevision()).toBe(15)
  expectPaidOnce()
})
