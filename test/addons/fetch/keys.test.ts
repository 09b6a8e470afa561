/** Keys of SDK writes with invisible characters, or with words such as `None`. */
import { memoryJournal } from 'billonce'
import type { BillingEvent } from 'billonce'
import { journaledFetch, squareApi, stripeApi } from 'billonce/fetch'
import type { SdkApi } from 'billonce/fetch'
import { describe, expect, test } from 'vitest'

const baseUrl = 'https://provider.test'
const FORM = 'application/x-www-form-urlencoded'
const post = (type: string, body: string, headers = {}): RequestInit => ({
  method: 'POST',
  headers: { 'content-type': type, ...headers },
  body,
})

/** This fake does not deduplicate, so every accepted request is an effect. It rejects the amount 0. */
function setUp(api: SdkApi) {
  const effects: { key: string | null; body: string }[] = []
  const provider: typeof globalThis.fetch = async (input, init) => {
    const request = new Request(input, init)
    const body = await request.text()
    if (/amount\W+0/.test(body))
      return Response.json(
        { error: { type: 'invalid_request_error' }, errors: [{ code: 'BAD_REQUEST' }] },
        { status: 400 },
      )
    return Response.json({ id: `re_${effects.push({ key: request.headers.get('idempotency-key'), body })}` })
  }
  const credentials = { authorization: 'Bearer sk_test_1' }
  const options = { api, scope: 'shop/test', credentials, journal: memoryJournal(), fetch: provider }
  const { fetch, billing } = journaledFetch({ ...options, storedKeys: false })
  const events: BillingEvent[] = []
  billing.subscribe((event) => events.push(event))
  return { effects, events, send: async (init: RequestInit) => (await fetch(`${baseUrl}/v1/refunds`, init)).status }
}

describe.each([
  {
    where: 'a header',
    api: stripeApi({ baseUrl }),
    // A header cannot contain U+200B, so use a soft hyphen.
    pasted: 'order\u00ad-991',
    refund: (key: string, amount: number) => post(FORM, `amount=${amount}`, { 'idempotency-key': key }),
  },
  {
    where: 'a JSON body',
    api: squareApi({ baseUrl }),
    pasted: 'order-991\u200b',
    refund: (key: string, amount: number) => post('application/json', JSON.stringify({ idempotency_key: key, amount })),
  },
  {
    where: 'a form',
    api: squareApi({ baseUrl }),
    pasted: 'order-991\u200b',
    refund: (key: string, amount: number) => post(FORM, `idempotency_key=${encodeURIComponent(key)}&amount=${amount}`),
  },
])('with the idempotency key in $where', ({ api, pasted, refund }) => {
  test('treats keys that differ by an invisible character as one write', async () => {
    const { send, effects } = setUp(api)
    expect(await Promise.all([send(refund('order-991', 5)), send(refund(pasted, 5))])).toEqual([200, 200])
    expect(await send(refund(pasted, 5))).toBe(200)
    expect(effects).toHaveLength(1)
  })

  test("resends the originally stored key when a retry's key differs by an invisible character", async () => {
    const { send, effects } = setUp(api)
    expect(await send(refund('order-991', 0))).toBe(400)
    expect(await send(refund(pasted, 5))).toBe(200)
    expect(effects).toEqual([{ key: api.keyHeader ? 'order-991' : null, body: refund('order-991', 5).body }])
  })

  test('warns about "None" inside a key, and rejects a key that ends in it', async () => {
    const { send, effects, events } = setUp(api)
    expect(await send(refund('seat:None:2026-12', 5))).toBe(200)
    expect(await send(refund('seat:2026-12:None', 5))).toBe(400)
    expect(effects).toHaveLength(1)
    expect(events.filter(({ type }) => type === 'suspicious-id')).toMatchObject([{ part: 'None' }])
  })
})
