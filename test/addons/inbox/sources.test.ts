/** Signature verification for each built-in source, using the sender's published test vectors where they exist. */
import { createHmac } from 'node:crypto'
import {
  createInbox,
  Declined,
  declined,
  microsoftGraph,
  sendgrid,
  standardWebhooks,
  stripeEvents,
} from 'billonce/inbox'
import type { EventSource, Received } from 'billonce/inbox'
import pg from 'pg'
import Stripe from 'stripe'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'

beforeEach(() => void vi.useFakeTimers({ toFake: ['Date'] }))
afterEach(() => void vi.useRealTimers())

async function read<E>(
  source: EventSource<E>,
  text: string,
  headers: Record<string, string> = {},
  query = '',
): Promise<Received<E>> {
  const url = new URL(`https://shop.example/hooks${query}`)
  return await source.read({ headers: new Headers(headers), bytes: new TextEncoder().encode(text), text, url })
}

test('Stripe: rejects a wrong secret, a changed body and a signature older than 5 minutes', async () => {
  const secret = 'whsec_test'
  const text = '{"id":"evt_1","type":"invoice.paid"}'
  const signature = Stripe.webhooks.generateTestHeaderString({ payload: text, secret, timestamp: 1_800_000_000 })
  const headers = { 'stripe-signature': signature }
  vi.setSystemTime(1_800_000_299_000)
  const source = stripeEvents({ secret: ['whsec_connect', secret] })

  expect(await read(source, text, headers)).toEqual([{ id: 'evt_1', event: { id: 'evt_1', type: 'invoice.paid' } }])
  expect(await read(source, `${text} `, headers)).toBeUndefined()
  expect(await read(source, text)).toBeUndefined()
  expect(await read(stripeEvents({ secret: 'whsec_other' }), text, headers)).toBeUndefined()

  vi.setSystemTime(1_800_000_301_000)
  expect(await read(source, text, headers)).toBeUndefined()
  expect(() => stripeEvents({ secret: 'sk_test_1' })).toThrow('secret must be')
})

test('Stripe: with `only`, drops other event types after checking their signature', async () => {
  const secret = 'whsec_test'
  const source = stripeEvents({ secret, only: ['invoice.paid'] })
  const send = (type: string, signedWith = secret) => {
    const payload = JSON.stringify({ id: 'evt_1', type })
    const signature = Stripe.webhooks.generateTestHeaderString({ payload, secret: signedWith })
    return read(source, payload, { 'stripe-signature': signature })
  }

  expect(await send('invoice.paid')).toMatchObject([{ id: 'evt_1' }])
  expect(await send('payment_intent.created')).toEqual([])
  expect(await send('payment_intent.created', 'whsec_other')).toBeUndefined()
  for (const only of [[], ['invoice.*']]) expect(() => stripeEvents({ secret, only })).toThrow('only must be')
})

test('declined() returns an instance of Declined', () => {
  expect(declined('insufficient_credits')).toBeInstanceOf(Declined)
})

test('accepts a secret with a trailing newline, and a numeric event ID', async () => {
  vi.setSystemTime(1_800_000_000_000)
  const payload = '{"id":1234567890123456789}'
  const secret = 'whsec_test'
  const signature = Stripe.webhooks.generateTestHeaderString({ payload, secret, timestamp: 1_800_000_000 })

  const events = await read(stripeEvents({ secret: `${secret}\n` }), payload, { 'stripe-signature': signature })
  expect(events).toMatchObject([{ id: '1234567890123456789' }])

  const graph = microsoftGraph({ clientState: 'secret\n' })
  for (const clientState of ['secret', 'secret\n'])
    expect(await read(graph, JSON.stringify({ value: [{ id: 7, clientState }] }))).toMatchObject([{ id: '7' }])
  expect(() => standardWebhooks({ name: 'mail', secret: 'whsec_TWfK\nQ9r8' })).toThrow('secret contains a line break')
})

test.each(['webhook', 'svix'])(
  'Standard Webhooks: verifies the published test vector in %s-* headers',
  async (prefix) => {
    const source = standardWebhooks({ name: 'mail', secret: 'whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw' })
    const id = 'msg_p5jXN8AQM9LWM0D4loKWxJek'
    const right = 'v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE='
    const sent = async (signature: string, body = '{"test": 2432232314}'): Promise<unknown> =>
      await read(source, body, {
        [`${prefix}-id`]: id,
        [`${prefix}-timestamp`]: '1614265330',
        [`${prefix}-signature`]: signature,
      })

    for (const atMs of [1_614_265_031_000, 1_614_265_629_000]) {
      vi.setSystemTime(atMs)
      expect(await sent(right)).toEqual([{ id, event: { test: 2_432_232_314 } }])
    }
    expect(await sent(`v1,AAAA v1a,xyz v1,? ${right}`)).toHaveLength(1)
    expect(await sent(right.replace('v1', 'v2'))).toBeUndefined()
    expect(await sent(right, '{"test": 2432232315}')).toBeUndefined()
    expect(await sent('')).toBeUndefined()
    for (const atMs of [1_614_265_029_000, 1_614_265_631_000]) {
      vi.setSystemTime(atMs)
      expect(await sent(right)).toBeUndefined()
    }
  },
)

test('SendGrid: verifies the test vector from its SDKs', async () => {
  const source = sendgrid({
    publicKey:
      'MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE83T4O/n84iotIvIW4mdBgQ/7dAfSmpqIM8kF9mN1flpVKS3GRqe62gw+2fNNRaINXvVpiglSI8eNEc6wEA3F+g==',
  })
  const event = {
    email: 'hello@world.com',
    event: 'dropped',
    reason: 'Bounced Address',
    sg_event_id: 'ZHJvcC0xMDk5NDkxOS1MUnpYbF9OSFN0T0doUTRrb2ZTbV9BLTA',
    sg_message_id: 'LRzXl_NHStOGhQ4kofSm_A.filterdrecv-p3mdw1-756b745b58-kmzbl-18-5F5FC76C-9.0',
    'smtp-id': '<LRzXl_NHStOGhQ4kofSm_A@ismtpd0039p1iad1.sendgrid.net>',
    timestamp: 1_600_112_492,
  }
  const text = `${JSON.stringify([event])}\r\n`
  const headers = {
    'x-twilio-email-event-webhook-signature':
      'MEUCIGHQVtGj+Y3LkG9fLcxf3qfI10QysgDWmMOVmxG0u6ZUAiEAyBiXDWzM+uOe5W0JuG+luQAbPIqHh89M15TluLtEZtM=',
    'x-twilio-email-event-webhook-timestamp': '1600112502',
  }

  expect(await read(source, text, headers)).toEqual([{ id: event.sg_event_id, event }])
  expect(await read(source, text.trim(), headers)).toBeUndefined()
  expect(await read(source, text)).toBeUndefined()

  const later = { ...headers, 'x-twilio-email-event-webhook-timestamp': '1600112503' }
  expect(await read(source, text, later)).toBeUndefined()
})

test('Microsoft Graph: completes the handshake, and checks clientState', async () => {
  const source = microsoftGraph({ clientState: 'secret' })

  const answer = await read(source, '', {}, '?validationToken=Validation%3A+a%2Bb')
  if (!(answer instanceof Response)) expect.fail('There is no answer.')
  expect(answer.status).toBe(200)
  expect(answer.headers.get('content-type')).toBe('text/plain')
  expect(await answer.text()).toBe('Validation: a+b')

  const notifications = (...states: readonly string[]): string =>
    JSON.stringify({ value: states.map((clientState, index) => ({ id: `n${index}`, clientState, resource: 'me' })) })
  expect(await read(source, notifications('secret', 'secret'))).toMatchObject([{ id: 'n0' }, { id: 'n1' }])
  for (const text of [notifications('other'), notifications(''), notifications(), '{}', 'x', '{"value":[1]}'])
    expect(await read(source, text), text).toBeUndefined()
  expect(await read(source, '{"value":[{"clientState":"secret"}]}')).toMatchObject([
    { id: expect.stringMatching(/^.{36}$/) },
  ])
})

test.each([
  [7, '7 minutes ahead'],
  [-9, '9 minutes behind'],
])('names clock skew of %i minutes as the cause of a rejection', async (minutes, words) => {
  const source = standardWebhooks({ name: 'mail', secret: 'whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw' })
  const headers = {
    'webhook-id': 'msg_p5jXN8AQM9LWM0D4loKWxJek',
    'webhook-timestamp': '1614265330',
    'webhook-signature': 'v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=',
  }
  vi.setSystemTime(1_614_265_330_000 + minutes * 60_000)
  const errors: unknown[] = []
  // A rejected webhook never reaches the database, so this pool never connects.
  const endpoint = createInbox({ pool: new pg.Pool(), onError: (error) => errors.push(error) }).events(source, () => {})
  const request = new Request('https://shop.example/hooks', { method: 'POST', headers, body: '{"test": 2432232314}' })

  expect((await endpoint(request, { account: 'shop' })).status).toBe(400)
  expect(String(errors)).toContain(`this machine's clock is ${words}`)
})

const POLAR_TOKEN = 'ovyN6cPrTv56AApvzCaJno08SSmGJmgbWilb33N2JuK'

test.each([
  ['a legacy secret', `whsec_${POLAR_TOKEN}`, `whsec_${POLAR_TOKEN}`],
  ['a legacy secret with the first prefix', `polar_whs_${POLAR_TOKEN}`, `polar_whs_${POLAR_TOKEN}`],
  ['a standard secret', `whsec_${POLAR_TOKEN}`, Buffer.from(POLAR_TOKEN, 'base64')],
])('verifies a Polar webhook signed with %s', async (_name, secret, key) => {
  vi.setSystemTime(1_800_000_000_000)
  const signature = createHmac('sha256', key).update('msg_1.1800000000.{}').digest('base64')
  const headers = { 'webhook-id': 'msg_1', 'webhook-timestamp': '1800000000', 'webhook-signature': `v1,${signature}` }
  expect(await read(standardWebhooks({ name: 'polar', secret }), '{}', headers)).toEqual([{ id: 'msg_1', event: {} }])
  const other = standardWebhooks({ name: 'polar', secret: secret.replace('ovy', 'abc') })
  expect(await read(other, '{}', headers)).toBeUndefined()
})

const stripe = stripeEvents({ secret: 'whsec_test' })
const standard = standardWebhooks({ name: 'mail', secret: 'whsec_AAAA' })
const grid = sendgrid({
  publicKey:
    'MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE83T4O/n84iotIvIW4mdBgQ/7dAfSmpqIM8kF9mN1flpVKS3GRqe62gw+2fNNRaINXvVpiglSI8eNEc6wEA3F+g==',
})
const BODY = '{"value":[{"clientState":"other"}]}'
const signedByStripe = (secret: string) => ({
  'stripe-signature': Stripe.webhooks.generateTestHeaderString({ payload: BODY, secret, timestamp: 1_800_000_000 }),
})
const twilio = { 'x-twilio-email-event-webhook-signature': 'AAAA', 'x-twilio-email-event-webhook-timestamp': '1' }

test.each<[string, EventSource<object>, Record<string, string>]>([
  ['The Stripe-Signature header is missing', stripe, {}],
  ['does not match. Check that `secret`', stripe, signedByStripe('whsec_other')],
  ['is 60 minutes ahead', stripe, signedByStripe('whsec_test')],
  ['The webhook-timestamp header is missing', standard, {}],
  ['The webhook-signature header is missing', standard, { 'webhook-timestamp': '1' }],
  ['does not match. Check that `secret`', standard, { 'webhook-timestamp': '1', 'webhook-signature': 'v1,AAAA' }],
  ['webhook-signature header is missing', grid, {}],
  ['does not match. Check that `publicKey`', grid, twilio],
  ['a known `clientState`', microsoftGraph({ clientState: 'secret' }), {}],
])('names the cause of a rejected webhook: %s (%#)', async (cause, source, headers) => {
  vi.setSystemTime(1_800_003_600_000)
  const errors: unknown[] = []
  const endpoint = createInbox({ pool: new pg.Pool(), onError: (error) => errors.push(error) }).events(source, () => {})
  const request = new Request('https://shop.example/hooks', { method: 'POST', headers, body: BODY })
  const response = await endpoint(request, { account: 'shop' })
  expect(response.status).toBe(400)
  expect(await response.text()).toEqual(expect.stringContaining(cause))
  expect(String(errors)).toContain(cause)
})
