/** With `backend()`, a second card does not wait for the first. Canceling it must not hide that the first may have paid. */
import { backend, NotCancelableError } from 'billonce'
import { expect, test } from 'vitest'
import { outageOf } from '../../support/outage.ts'
import { advanceTime, coffee, SCOPE, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const ref = { kind: 'charge', ...order }
const badGateway = (): Response => new Response('Bad Gateway', { status: 502 })
const processing = (): Response => Response.json({ id: 'order-1', status: 'processing' })

/** The first card gets this response. The second is not sent: the backend is down, or the customer is signed out. */
async function payTwice(respond: () => Response, obstacle: 'down' | 'signed out') {
  let isSignedIn = true
  const outage = outageOf({ fetch: async () => respond() })
  outage.isDown = false
  const credentials = () => ({ scope: isSignedIn ? SCOPE : 'guest', headers: {} })
  const client = { dialect: backend(), fetch: outage.fetch, credentials, retry: { maxAttempts: 1 } }
  const { billing } = setUp({ client })
  await settled(billing.charge(coffee, order))
  if (obstacle === 'down') outage.isDown = true
  else isSignedIn = false
  const second = await settled(billing.charge({ ...coffee, paymentMethod: 'pm_other' }, order))
  return { billing, second }
}

test.each(['down', 'signed out'] as const)(
  'cancel() throws if the first card got a 502, even though the second is unsent (%s)',
  async (obstacle) => {
    const { billing, second } = await payTwice(badGateway, obstacle)
    expect(second.status).toBe('unknown')
    await expect(settled(billing.cancel(ref))).rejects.toBeInstanceOf(NotCancelableError)
    expect(await billing.find(ref)).toMatchObject({ status: 'unknown' })
  },
)

test('cancel throws while the first card is processing', async () => {
  const { billing } = await payTwice(processing, 'signed out')
  await expect(settled(billing.cancel(ref))).rejects.toMatchObject({ entry: { state: 'accepted' } })
})

test('cancel succeeds after the first card was declined', async () => {
  const declined = (): Response => Response.json({ error: { code: 'card_declined' } }, { status: 402 })
  const { billing } = await payTwice(declined, 'signed out')
  expect(await settled(billing.cancel(ref))).toMatchObject({ status: 'canceled' })
})

test("canceling only the second card's payment leaves the order unknown", async () => {
  const { billing } = await payTwice(badGateway, 'signed out')
  expect(await settled(billing.cancel({ ...ref, revision: 2 }))).toMatchObject({ status: 'canceled' })
  expect(await billing.find(ref)).toMatchObject({ status: 'unknown', revision: 1 })
  await expect(settled(billing.cancel(ref))).rejects.toBeInstanceOf(NotCancelableError)
})

test("the order stays unknown if the second card's payment expires unsent", async () => {
  const { billing } = await payTwice(badGateway, 'signed out')
  await advanceTime(2 * 3_600_000)
  await settled(billing.resume())
  expect(await billing.find({ ...ref, revision: 2 })).toMatchObject({ status: 'canceled', by: 'send-before' })
  expect(await billing.find(ref)).toMatchObject({ status: 'unknown', revision: 1 })
})

test('cancel() keeps an earlier unsent card from being sent', async () => {
  const { billing, anotherClient, fakeApi } = setUp({ client: { dialect: backend() } })
  const signedOut = anotherClient({ credentials: () => ({ scope: 'guest', headers: {} }) })
  await settled(signedOut.charge(coffee, order))
  await settled(signedOut.charge({ ...coffee, paymentMethod: 'pm_other' }, order))

  expect(await settled(billing.cancel(ref))).toMatchObject({ status: 'canceled', revision: 2 })
  await advanceTime(600_000)
  await settled(billing.resume())

  expect(fakeApi.ledger.requests).toHaveLength(0)
})
