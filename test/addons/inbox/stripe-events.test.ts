/** What the inbox does with the stored events of `stripeEvents`, on a real PostgreSQL. */
import { createInbox, stripeEvents } from 'billonce/inbox'
import type { EventSource, EventWork } from 'billonce/inbox'
import pg from 'pg'
import Stripe from 'stripe'
import { afterAll, beforeAll, beforeEach, describe, expect, test } from 'vitest'
import { newDatabase } from '../../support/postgres.ts'
import type { PostgresServer } from '../../support/postgres.ts'

interface Event {
  readonly id: string
  readonly object?: string
  readonly type?: string
  readonly data?: unknown
}

const secret = 'whsec_test'
const account = 'shop'

let server: PostgresServer
let pool: pg.Pool
let errors: unknown[]

beforeAll(async () => {
  server = await newDatabase()
  pool = new pg.Pool({ connectionString: server.url })
}, 60_000)
afterAll(async () => {
  await pool.end()
  await server.stop()
})
beforeEach(async () => {
  await pool.query('DROP TABLE IF EXISTS billonce.billonce_requests, billonce.billonce_events')
  errors = []
})

const createSource = (only?: readonly string[]) => stripeEvents<Event>({ secret, only })

function setUp(source: EventSource<Event>, work?: EventWork<Event>) {
  const inbox = createInbox({ pool, onError: (error) => errors.push(error) })
  const handled: Event[] = []
  const receive = inbox.events(source, async (due) => {
    await work?.(due)
    handled.push(due.event)
  })

  async function deliver(event: Event): Promise<void> {
    const payload = JSON.stringify(event)
    const headers = { 'stripe-signature': Stripe.webhooks.generateTestHeaderString({ payload, secret }) }
    const request = new Request('https://shop.example/hooks', { method: 'POST', headers, body: payload })
    expect((await receive(request, { account })).status).toBe(200)
  }

  return { inbox, receive, deliver, handled }
}

describe('two inboxes on one table', () => {
  const paid = { id: 'evt_1', object: 'event', type: 'invoice.paid' }
  const disputed = { id: 'evt_2', object: 'event', type: 'charge.dispute.created' }

  test.each<[string, (source: EventSource<Event>) => EventSource<Event>]>([
    ['the source', (source) => source],
    ['a copy with its own read', (source) => ({ ...source, read: (delivery) => source.read(delivery) })],
  ])('each handles its own types, without an error or a delay, with %s', async (_, adapt) => {
    const invoices = setUp(adapt(createSource([paid.type])))
    const disputes = setUp(adapt(createSource([disputed.type])))
    await invoices.deliver(paid)
    await disputes.deliver(disputed)

    // As in a cron job, where the same inbox always comes first.
    await disputes.inbox.resume()
    await invoices.inbox.resume()

    expect(invoices.handled).toEqual([paid])
    expect(disputes.handled).toEqual([disputed])
    expect(errors).toEqual([])
  })

  test("reads only the event's own type, whatever else its JSON has", async () => {
    const event = { ...paid, data: { type: disputed.type, texts: ['\0', '\uD800', String.raw`C:\users\\u`] } }
    const invoices = setUp(createSource([paid.type]))
    const disputes = setUp(createSource([disputed.type]))
    await invoices.deliver(event)

    await disputes.inbox.resume()
    await invoices.inbox.resume()

    expect(invoices.handled).toEqual([event])
    expect(disputes.handled).toEqual([])
  })

  test('both handle one event if their sources have different names', async () => {
    const both = ['invoices', 'mails'].map((name) => setUp({ ...createSource(), name }))

    for (const { deliver } of both) await deliver(paid)
    for (const { inbox } of both) await inbox.resume()

    expect(both.map(({ handled }) => handled)).toEqual([[paid], [paid]])
  })

  test('an event whose type a deploy has dropped is listed as failing until it is dismissed', async () => {
    await setUp(createSource([paid.type, disputed.type])).deliver(disputed)
    const { inbox, handled } = setUp(createSource([paid.type]))
    await pool.query("UPDATE billonce.billonce_events SET next_at = now() - interval '11 minutes'")

    await inbox.resume()
    expect(handled).toEqual([])
    expect(await inbox.listFailing()).toMatchObject([{ id: disputed.id, attempts: 0 }])

    await inbox.dismiss({ source: 'stripe', account, id: disputed.id }, { by: 'Ada', why: 'no longer needed' })
    expect(await inbox.listFailing()).toEqual([])
  })

  test('`only` holds back no event that has no type, or that a copy of the source has reshaped', async () => {
    const reshaped = { id: 'evt_3', type: 'renewal' }
    const plain = setUp(createSource([paid.type]))
    const reshaping = setUp({
      ...createSource([paid.type]),
      name: 'own',
      read: () => [{ id: 'evt_3', event: reshaped }],
    })
    await plain.receive.catchUp([{ id: 'evt_4' }], { account })
    await reshaping.deliver(paid)

    await plain.inbox.resume()
    await reshaping.inbox.resume()

    expect(plain.handled).toEqual([{ id: 'evt_4' }])
    expect(reshaping.handled).toEqual([reshaped])
  })
})

describe.each([
  ['payment_intent_client_secret', 'pi_1_secret_MadeUp1'],
  ['setup_intent_client_secret', 'seti_1_secret_MadeUp1'],
  ['client_secret', 'src_client_secret_MadeUp1'],
])('the %s in a 3-D Secure URL', (parameter, clientSecret) => {
  const createEvent = (value: string) => ({
    id: 'evt_1',
    data: { url: `https://hooks.stripe.com/3d_secure_2/hosted?${parameter}=${value}&source=src_1`, note: 'ü\\"\0' },
  })
  const name = { source: 'stripe', account, id: 'evt_1' }

  async function readStored(): Promise<unknown> {
    const { rows } = await pool.query<{ event: string }>('SELECT event FROM billonce.billonce_events')
    return JSON.parse(rows[0]!.event)
  }

  test('reaches the handler, also in a retry, and is removed when the handler has finished', async () => {
    let runs = 0
    const { inbox, deliver, handled } = setUp(createSource(), () => expect((runs += 1)).toBeGreaterThan(1))
    await deliver(createEvent(clientSecret))

    await inbox.resume()
    await pool.query('UPDATE billonce.billonce_events SET next_at = now()')
    await inbox.resume()
    expect(handled).toEqual([createEvent(clientSecret)])
    expect(await readStored()).toEqual(createEvent('REDACTED'))

    await inbox.rerun(name)
    await inbox.resume()
    expect(handled[1]).toEqual(createEvent('REDACTED'))
  })

  test('is removed when an inbox without the source dismisses the event', async () => {
    await setUp(createSource()).deliver(createEvent(clientSecret))

    await createInbox({ pool }).dismiss(name, { by: 'Ada', why: 'a test event' })

    expect(await readStored()).toEqual(createEvent('REDACTED'))
  })
})
