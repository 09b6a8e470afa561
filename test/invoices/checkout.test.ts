/** An invoice that is also paid through a checkout, or with `charge`. */
import { RevisionRefusedError } from 'billonce'
import { expect, test } from 'vitest'
import { listWriteProblems } from '../../src/admin/write-problems.ts'
import type { JournalEntry } from '../../src/core/model/entry/entry.ts'
import { virtualTime } from '../support/world.ts'
import { REF, SCOPE, Shop } from './shop.ts'

virtualTime()

test.for(['bad', null])('the customer pays in the checkout after the card %s', async (paymentMethod) => {
  const shop = new Shop()
  shop.api.fault = 429
  await shop.job()
  shop.update({ paymentMethod })
  shop.api.fault = undefined
  await shop.work()

  await shop.visitCheckout('one-off')
  await shop.job()
  await shop.work()

  expect(shop.api.charged).toEqual(['one-off 5000'])
  expect(shop.calls.at(-1)).toBe('paid')
  expect(await shop.listAlerts()).toEqual([])
})

test.for(['expired', 'canceled', 'void'])(
  'opening the page does not charge the card of a charge that is %s',
  { tags: 'full' },
  async (end) => {
    const shop = new Shop()
    shop.api.fault = 429
    await shop.job()
    if (end === 'canceled') await shop.run((billing) => billing.cancel(REF))
    if (end === 'void') shop.update({ status: 'void' })
    await shop.work(end === 'expired' ? 24 * 60 : 15)
    shop.update({ status: 'open' })
    shop.api.fault = undefined

    await shop.visitCheckout()
    await shop.work()

    expect(shop.api.presented).toEqual([])
    expect(await shop.listAlerts()).toEqual([expect.stringMatching(/^rejected/)])
  },
)

test("the job throws while the checkout's payment is open, and charges once that has failed", async () => {
  const shop = new Shop()
  await shop.visitCheckout('3ds')

  await expect(shop.job()).rejects.toThrow(RevisionRefusedError)
  shop.api.payments[0]!.status = 'declined'
  await shop.work()
  expect(shop.api.presented, 'without a job').toEqual(['3ds'])

  await shop.job()
  expect(shop.api.charged).toEqual(['old 5000'])
})

test("asks for a card once the checkout's payment has failed, if the job has met that payment", async () => {
  const shop = new Shop()
  shop.update({ paymentMethod: null })
  await shop.visitCheckout('3ds')

  await expect(shop.job()).rejects.toThrow(RevisionRefusedError)
  shop.api.payments[0]!.status = 'declined'
  await shop.work()
  await shop.job()

  expect(shop.calls).toEqual(['declined no-card'])
})

test("asks for a card if the job itself finds that the checkout's payment has failed", async () => {
  const shop = new Shop({ driver: 'client' })
  shop.update({ paymentMethod: null })
  await shop.visitCheckout('3ds')
  shop.api.payments[0]!.status = 'declined'

  await shop.job()

  expect(shop.calls).toEqual(['declined no-card'])
})

test("a decline in the checkout does not repeat the saved card's notice", async () => {
  const shop = new Shop()
  shop.update({ paymentMethod: 'bad' })
  await shop.job()

  await shop.visitCheckout('bad-too')
  await shop.work()

  expect(shop.calls).toEqual(['declined insufficient_funds'])
})

test("declines in the checkout give the saved card's notice once, if it had failed before them", async () => {
  let isDown = true
  const onDeclined = (): unknown => (isDown ? Promise.reject(new Error('Busy')) : shop.calls.push('declined'))
  const shop: Shop = new Shop({ driver: 'client', table: { onDeclined } })
  shop.update({ paymentMethod: 'bad' })
  await shop.job()
  isDown = false

  await shop.visitCheckout('bad-too')
  await shop.visitCheckout('stolen')
  await shop.work()

  expect(shop.api.presented).toEqual(['bad', 'bad-too', 'stolen'])
  expect(shop.calls).toEqual(['declined'])
})

test('asks for a card if a decline in the checkout has ended the alert of an expired charge', async () => {
  const shop = new Shop({ driver: 'client' })
  shop.api.fault = 429
  await shop.job()
  await shop.work(24 * 60, 24 * 60)
  shop.api.fault = undefined
  shop.update({ paymentMethod: null })

  await shop.visitCheckout('bad')
  await shop.work()

  expect(shop.calls).toEqual(['declined no-card'])
})

test.for([
  ['declined', 'undelivered no-card'],
  ['not applied', 'undelivered needs-job'],
])('a failed payment in the checkout does not hide a charge that was %s', async ([end, alert]) => {
  const shop = new Shop({ table: { onDeclined: undefined } })
  shop.update({ paymentMethod: end === 'declined' ? 'bad' : 'old' })
  if (end === 'not applied') shop.api.fault = 503
  await shop.job()
  shop.update({ amount: 4000 })
  await shop.work()
  shop.api.fault = undefined
  if (end === 'not applied') await shop.recordNotApplied()

  await shop.visitCheckout('bad-too')
  await shop.work()
  expect(await shop.listAlerts()).toEqual([alert])
  expect(shop.api.charged).toEqual([])

  await shop.visitCheckout('one-off')
  await shop.work()
  expect(await shop.listAlerts()).toEqual([])
})

test('a page that gets no link for 3-D Secure does not end its alert', async () => {
  const shop = new Shop()
  shop.update({ paymentMethod: '3ds' })
  shop.api.onPayment = () => shop.update({ amount: 4000 })
  await shop.job()

  await shop.visitCheckout()

  expect(await shop.listAlerts()).toEqual(['action-required requires_action'])
})

test('tells onDeclined if the checkout has just had the saved card declined', async () => {
  const shop = new Shop()
  shop.update({ paymentMethod: 'bad' })
  await shop.visitCheckout('bad')
  await shop.work()

  await shop.job()

  expect(shop.api.presented).toEqual(['bad'])
  expect(shop.calls).toEqual(['declined insufficient_funds'])
})

test('does not replace the card of a waiting `charge` at the same price', async () => {
  const shop = new Shop()
  shop.api.fault = 429
  await shop.charge('one-off')

  await expect(shop.job()).rejects.toThrow(RevisionRefusedError)
  shop.api.fault = undefined
  await shop.work()

  expect(shop.api.charged).toEqual(['one-off 5000'])
  expect(shop.calls).toEqual(['paid'])
})

test('the new price is charged even if the job that cancels a repriced `charge` cannot go on', async () => {
  let loadsLeft = Infinity
  const shop: Shop = new Shop({ table: { load: () => ((loadsLeft -= 1) < 0 ? undefined : { ...shop.invoice }) } })
  shop.api.fault = 429
  await shop.charge('one-off')
  shop.update({ amount: 4000 })

  loadsLeft = 1
  expect(await shop.job()).toMatchObject({ status: 'canceled' })
  loadsLeft = Infinity
  shop.api.fault = undefined
  await shop.work()

  expect(shop.api.charged).toEqual(['old 4000'])
})

test('a declined `charge` is not followed by the saved card', async () => {
  const shop = new Shop()

  await shop.charge('bad', { background: true })
  await shop.work()

  expect(shop.api.presented).toEqual(['bad'])
  expect(shop.calls).toEqual(['declined insufficient_funds'])
  expect(await shop.listAlerts()).toEqual([])
})

test("a checkout's payment for an invoice that was voided meanwhile raises not-owed", async () => {
  const shop = new Shop()
  shop.api.onPayment = () => shop.update({ status: 'void' })

  await shop.visitCheckout('one-off')
  await shop.work()

  expect(await shop.listAlerts()).toEqual(['not-owed pay_1'])
  expect(shop.calls).toEqual([])
})

test.for([0, 1])(
  'if two payment sessions are paid, only the one that is not owed has an alert: %i',
  async (surplus) => {
    const shop = new Shop()
    await shop.visitCheckout('one-off')
    const [stored] = await shop.options.journal.history({ ...REF, scope: SCOPE })
    const revisions = [0, 1].map(
      (index) =>
        ({
          ...stored,
          revision: index + 1,
          receipt: { id: `pay_${index}`, reply: {} },
          notes: index === surplus ? { isNotOwed: true } : {},
        }) as JournalEntry,
    )

    const problems = revisions.flatMap((entry) => listWriteProblems(entry, revisions))

    expect(problems).toMatchObject([{ reason: 'not-owed', detail: `pay_${surplus}` }])
  },
)
