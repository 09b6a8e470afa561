/** Ways to use a released signature that rely on inference, which types.test.ts cannot compare. `tsc` checks them. */
import { sendgrid, stripeEvents } from 'billonce/inbox'
import type { EventEndpoint, EventSource, Inbox } from 'billonce/inbox'
import { createStripe } from 'billonce/testing/stripe'
import type { Stripe } from 'billonce/testing/stripe'
import { expect, expectTypeOf, test } from 'vitest'

interface Bill {
  readonly id: string
  readonly total: number
}
const bills = stripeEvents<Bill>({ secret: 'whsec_1' })
const mails = sendgrid<{ readonly email: string }>({ publicKey: 'a2V5' })

test('one map holds endpoints with different events', () => {
  const route = (inbox: Inbox) =>
    new Map([
      ['/bills', inbox.events(bills, () => {})],
      ['/mails', inbox.events(mails, () => {})],
    ])
  expectTypeOf(route).returns.toExtend<Map<string, EventEndpoint<Bill>>>()
})

test('a wrapper or mock of `events` needs no annotations', () => {
  const wrap =
    (inbox: Inbox): Inbox['events'] =>
    (source, work) =>
      inbox.events({ ...source, name: 'other' }, work)
  const mock: Inbox['events'] =
    ({ name }) =>
    (_request, options) =>
      Promise.resolve(Response.json([name, options.account]))
  expectTypeOf(wrap).returns.toEqualTypeOf(mock)
})

test('a source can be spread into one with another event type', () => {
  const mute = <From, To>(source: EventSource<From>): EventSource<To> => ({ ...source, read: () => [] })
  const totals: EventSource<number> = { ...bills, read: () => [{ id: 'evt_1', event: 5 }] }
  expect(mute(totals).name).toBe('stripe')
})

test('`getEventId` and a mock of `catchUp` get typed events', async () => {
  const source: EventSource<Bill> = { ...bills, getEventId: ({ id }) => id.split('_').find((part) => part !== 'evt') }
  expectTypeOf<Parameters<NonNullable<typeof source.getEventId>>>().toEqualTypeOf<[Bill]>()
  expectTypeOf({ ...bills, getEventId: (event: Bill & { uid: string }) => event.uid }).toExtend<EventSource<Bill>>()
  const seen: string[] = []
  const catchUp: EventEndpoint<Bill>['catchUp'] = async (events, { account }) => {
    for await (const { id } of events) seen.push(`${account}/${id}`)
    return seen.length
  }
  expect(await catchUp([{ id: 'evt_1' }], { account: 'ada' })).toBe(1)
})

test('the fake’s `token` takes the index of `map` for no options', async () => {
  const stripe = createStripe()
  const wrapped: Stripe['token'] = (card, elements) =>
    stripe.token(elements?.setupFutureUsage ? 'other' : card, elements)
  const [, token = ''] = ['pm_card_visa', 'pm_card_visa'].map(wrapped)
  const post = async (path: string, fields: Record<string, string>) => {
    const init = { method: 'POST', headers: { authorization: 'Bearer sk_test_1' }, body: new URLSearchParams(fields) }
    return (await (await stripe.fetch(`https://api.stripe.com/v1/payment_intents${path}`, init)).json()) as Bill
  }
  const { id } = await post('', { amount: '500', currency: 'eur', setup_future_usage: 'off_session' })
  await post(`/${id}/confirm`, { confirmation_token: token, return_url: 'https://shop.example/' })
  expect(stripe.ledger.charges).toHaveLength(1)
})
