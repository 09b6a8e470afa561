/** retryRejected tries the revision it is given, and only that. */
import { retryRejected } from 'billonce/desk'
import { status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { coffee, pass, setUp, settled, virtualTime } from '../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const ref = { kind: 'charge', ...order }
const refused = status(400, { body: { error: { code: 'bad_deploy' } } })

test('one that a later revision has followed is not tried again, or a list of rejected ones would feed itself', async () => {
  const { billing, receiver } = setUp({ client: { names: 'own' }, receiver: { faults: [refused] } })
  const { key } = await settled(billing.charge(coffee, order))
  expect(await settled(retryRejected(billing, { key }))).toMatchObject({ status: 'rejected', revision: 2 })
  for (const again of [{ key }, { ...ref, revision: 1 }])
    await expect(settled(retryRejected(billing, again))).rejects.toMatchObject({ reason: 'nothing-to-retry' })
  // Without a revision the latest is meant.
  expect(await settled(retryRejected(billing, ref))).toMatchObject({ revision: 3 })
  expect(receiver.ledger.requests).toHaveLength(3)
})

test('where another name holds the key of the next revision it is a conflict and no endless loop', async () => {
  const { billing, receiver, another } = setUp({ client: { names: 'own' }, receiver: { faults: [refused] } })
  await settled(billing.charge(coffee, order))
  // What the next revision's key will be, taken from a journal of its own.
  const probe = setUp()
  const { key } = await settled(probe.billing.charge(coffee, { ...order, revision: 2 }))
  receiver.faults.clear()
  await settled(another().charge(coffee, { operationId: 'order-2', idempotencyKey: key }))
  await expect(settled(retryRejected(billing, ref))).rejects.toMatchObject({ code: 'ERR_OPERATION_CONFLICT' })
})

test('after a charge that expired and was made again, another try waits an hour and not for days', async () => {
  const bad = status(400, { request: 2, body: { error: { code: 'bad_deploy' } } })
  const { billing } = setUp({ client: { names: 'own' }, receiver: { faults: [status(429, { request: [1, 3] }), bad] } })
  await settled(billing.charge(coffee, order))
  await pass(72 * 3_600_000)
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'rejected' })
  const again = await settled(retryRejected(billing, ref))
  expect(again).toMatchObject({ status: 'deferred', sendBeforeAtMs: Date.now() + 3_600_000 })
})
