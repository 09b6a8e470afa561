/** Common shapes of existing APIs, with each place of the key. Effects are counted at the server. */
import { apiDialect } from 'billonce'
import type { ApiDialectOptions, BillingClient } from 'billonce'
import { findAlerts } from 'billonce/admin'
import { describe, expect, test } from 'vitest'
import { OwnServer } from '../../support/own-server.ts'
import type { Canned } from '../../support/own-server.ts'
import { advanceTime, BASE_URL, coffee, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

interface Shape {
  readonly writes: ApiDialectOptions['writes']
  readonly request: readonly [method: string, path: string, body: object]
  readonly success: Canned
  readonly refusal: Canned
}

const payOrder: Shape = {
  writes: {
    charge: {
      method: 'PUT',
      path: 'orders/{operationId}/pay',
      body: () => ({}),
      read({ status, json }) {
        if (json.isPaid || status === 204) return { status: 'succeeded', id: json['_id'] }
        if (json.message === 'Order not found') return { status: 'rejected' }
      },
    },
  },
  request: ['PUT', 'orders/op-1/pay', {}],
  success: [200, { _id: 'a1', isPaid: true }],
  refusal: [404, { message: 'Order not found' }],
}

const SHAPES: Readonly<Record<string, Shape>> = {
  'a bare success and a 402': {
    writes: {
      credits: {
        path: '/spend',
        body: ({ amount, description }) => ({ amount, action: description }),
        read: ({ json }) => (json.success ? { status: 'succeeded' } : undefined),
      },
    },
    request: ['POST', 'spend', { amount: 5, action: 'export' }],
    success: [200, { success: true }],
    refusal: [402, { error: 'Not enough credits' }],
  },
  'a refusal with 403': {
    writes: {
      credits: {
        path: 'spend',
        body: ({ account, amount }) => ({ userId: account, amount }),
        read({ json }) {
          if (json.success) return { status: 'succeeded', balance: json.newBalance }
          if (json.error === 'insufficient_credits') return { status: 'rejected', code: json.error }
        },
      },
    },
    request: ['POST', 'spend', { userId: 'ada', amount: 5 }],
    success: [200, { success: true, newBalance: 95 }],
    refusal: [403, { error: 'insufficient_credits' }],
  },
  'a refusal with 200': {
    writes: {
      usage: {
        path: 'use/{meter}',
        body: () => ({}),
        read: ({ json }) => (json.allowed ? { status: 'succeeded', standing: json.remaining } : { status: 'rejected' }),
      },
    },
    request: ['POST', 'use/pages', {}],
    success: [200, { allowed: true, remaining: 2 }],
    refusal: [200, { allowed: false }],
  },
  'a refusal with 409': {
    writes: {
      charge: {
        path: 'pay',
        body: ({ metadata, paymentMethod }) => ({ booking_id: metadata.booking, source_id: paymentMethod }),
        read({ json }) {
          if (json.status === 'booked') return { status: 'succeeded', id: json.payment_id }
          if (json.error === 'booking_canceled') return { status: 'rejected' }
        },
      },
    },
    request: ['POST', 'pay', { booking_id: 7, source_id: 'pm_card' }],
    success: [200, { payment_id: 12, status: 'booked' }],
    refusal: [409, { error: 'booking_canceled' }],
  },
  'an envelope, and a read that throws for errors': {
    writes: {
      charge: {
        path: 'pay',
        body: ({ amount }) => ({ method: 'card', amountUsd: amount / 100 }),
        read: ({ json }) => ({
          status: json.data.status === 'paid' ? 'succeeded' : 'processing',
          id: json.data.reference,
        }),
      },
    },
    request: ['POST', 'pay', { method: 'card', amountUsd: 4.5 }],
    success: [200, { data: { reference: 'r1', status: 'paid' } }],
    refusal: [402, { error: 'declined' }],
  },
  'a PUT': payOrder,
  'a PUT with 204': { ...payOrder, success: [204] },
  Square: {
    writes: {
      charge: {
        path: 'v2/payments',
        body: ({ amount, paymentMethod }) => ({ source_id: paymentMethod, amount_money: { amount, currency: 'EUR' } }),
        read({ json: { payment, errors } }) {
          if (payment?.status === 'COMPLETED') return { status: 'succeeded', id: payment.id, ...payment.amount_money }
          if (errors[0].category === 'PAYMENT_METHOD_ERROR') return { status: 'rejected', code: errors[0].code }
        },
      },
    },
    request: ['POST', 'v2/payments', { source_id: 'pm_card', amount_money: { amount: 450, currency: 'EUR' } }],
    success: [200, { payment: { id: 'p1', status: 'COMPLETED', amount_money: { amount: 450, currency: 'EUR' } } }],
    refusal: [400, { errors: [{ category: 'PAYMENT_METHOD_ERROR', code: 'GENERIC_DECLINE' }] }],
  },
  Adyen: {
    writes: {
      charge: {
        path: 'v72/payments',
        body: ({ amount }, { operationId }) => ({ reference: operationId, amount: { value: amount, currency: 'EUR' } }),
        read({ json }) {
          if (json.resultCode === 'Authorised')
            return { status: 'succeeded', id: json.pspReference, amount: json.amount.value }
          if (json.resultCode === 'Refused') return { status: 'rejected', code: json.refusalReasonCode }
        },
      },
    },
    request: ['POST', 'v72/payments', { reference: 'op-1', amount: { value: 450, currency: 'EUR' } }],
    success: [200, { resultCode: 'Authorised', pspReference: 'P1', amount: { value: 450, currency: 'EUR' } }],
    refusal: [200, { resultCode: 'Refused', refusalReasonCode: '2' }],
  },
}

describe.each(Object.entries(SHAPES))('%s', (_, { writes, request, success, refusal }) => {
  function setUpShape(key: ApiDialectOptions['key'], checksKeyFirst = false, maxAttempts = 5) {
    const server = new OwnServer(key, success)
    const dialect = apiDialect({ name: 'own', key, writes, checksKeyFirst })
    return { server, ...setUp({ client: { dialect, fetch: server.fetch, retry: { maxAttempts } } }) }
  }

  function call(billing: BillingClient, revision = 1) {
    const options = { operationId: 'op-1', revision }
    if (writes.charge) return settled(billing.charge({ ...coffee, metadata: { booking: 7 } }, options))
    if (writes.usage) return settled(billing.recordUsage({ meter: 'pages', quantity: 1 }, options))
    return settled(billing.consumeCredits({ account: 'ada', amount: 5, description: 'export' }, options))
  }

  describe.each<Exclude<ApiDialectOptions['key'], string>>([{ header: 'X-Request-Id' }, { field: 'requestId' }])(
    'with the key in %o',
    (place) => {
      test('bills once through lost responses and a restart', async () => {
        const { server, billing, anotherClient } = setUpShape(place, false, 2)
        server.losses = 2

        const { status, key } = await call(billing)
        await settled(billing.close())
        expect(status).toBe('unknown')
        expect((await settled(anotherClient().resume())).succeeded).toBe(1)
        expect(server.effects).toBe(1)

        const [method, path, fields] = request
        const body = 'field' in place ? { ...fields, requestId: key } : fields
        const headers = ['accept', 'authorization', 'content-type', ...('header' in place ? ['x-request-id'] : [])]
        const sent = { method, url: BASE_URL + path, body, headers }
        expect(server.requests.map((one) => ({ ...one, headers: [...one.headers.keys()] }))).toEqual([sent, sent, sent])
      })

      test('does not believe a refusal after a lost response', async () => {
        const { server, billing } = setUpShape(place)
        Object.assign(server, { refusal, losses: 1 })
        await call(billing)
        await advanceTime(300_000)
        expect(await call(billing)).toMatchObject({ status: 'unknown', reason: 'refused-unproven' })
        await expect(call(billing, 2)).rejects.toThrow(refusal[0] === 409 ? /recordEvidence\.$/ : /checksKeyFirst/)
      })

      test('with checksKeyFirst, believes it once the lost request cannot arrive, unless it is a 409', async () => {
        const { server, billing } = setUpShape(place, true)
        Object.assign(server, { refusal, losses: 1 })
        const inFlightUntilMs = Date.now() + 120_000

        expect((await call(billing)).status).toBe('unknown')

        await advanceTime(inFlightUntilMs - Date.now())
        const { status } = await call(billing)
        server.refusal = undefined
        const next = await call(billing, 2).catch(() => undefined)

        const staysUnknown = refusal[0] === 409
        expect(status).toBe(staysUnknown ? 'unknown' : 'rejected')
        expect(next?.status).toBe(staysUnknown ? undefined : 'succeeded')
        expect(server.effects).toBe(staysUnknown ? 0 : 1)
      })
    },
  )

  test('is rejected after one request', async () => {
    const { server, billing } = setUpShape('none')
    server.refusal = refusal

    expect(await call(billing)).toMatchObject({
      status: 'rejected',
      rejection: { status: refusal[0], reply: refusal[1] },
    })

    await settled(billing.resume())
    expect(server.requests).toHaveLength(1)
  })

  test('without a key, is never repeated after a lost response', async () => {
    expect((await call(setUpShape('none').billing)).status).toBe('succeeded')
    const { server, billing, anotherClient } = setUpShape('none')
    server.losses = 1
    expect(await call(billing)).toMatchObject({ status: 'unknown', reason: 'takes-no-key' })
    await settled(anotherClient().resume())
    await call(anotherClient())
    expect(server.effects).toBe(1)
    expect(await findAlerts(billing)).toMatchObject([{ reason: 'unknown' }])
  })
})
