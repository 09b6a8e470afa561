/** Errors that report a known key with another body only in their message or status. The order may be paid. */
import { apiDialect, standard } from 'billonce'
import { describe, expect, test } from 'vitest'
import { coffee, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const message = 'Misuse of the idempotency key. Please check your request.'
const rejectsEveryError = apiDialect({
  name: 'shop',
  key: { header: 'Idempotency-Key' },
  writes: { charge: { read: () => ({ status: 'rejected' }) } },
})
const namesNoError = apiDialect({
  name: 'shop',
  key: { header: 'Idempotency-Key' },
  writes: { charge: { read: () => undefined } },
})
const conflict = { status: 'unknown', reason: 'key-conflict' }
const rejected = { status: 'rejected' }

describe.each([standard(), rejectsEveryError])('the dialect $name', (dialect) => {
  test.each<[string, () => Response]>([
    ['a 417 in JSON', () => Response.json({ error: message }, { status: 417 })],
    ['a nested 400', () => Response.json({ errors: [{ cause: { text: message } }] }, { status: 400 })],
    ["Express's error page", () => new Response(`<pre>Error: ${message}</pre>`, { status: 417 })],
  ])('reads %s as a key conflict', async (_, respond) => {
    const { billing } = setUp({ client: { dialect, fetch: async () => respond() } })

    const outcome = await settled(billing.charge(coffee, { operationId: 'order-1' }))

    expect(outcome).toMatchObject({ status: 'unknown', reason: 'key-conflict', attempts: 1 })
  })
})

describe('an error whose message is hidden', () => {
  test.each([
    ['a key conflict as a 417 that echoes the key', standard(), 417, 'key-1', conflict],
    ['a key conflict if read does not name it', namesNoError, 417, 'key-1', conflict],
    ['a rejection if read names it', rejectsEveryError, 417, 'key-1', rejected],
    [
      'a rejection if recordedRefusals has it',
      standard({ recordedRefusals: { charge: [417] } }),
      417,
      'key-1',
      rejected,
    ],
    ['a rejection without the key', standard(), 417, '', rejected],
    ['a rejection as a 400', standard(), 400, 'key-1', rejected],
  ])('is %s', async (_, dialect, status, echo, expected) => {
    const headers = echo ? { 'idempotency-key': echo } : {}
    const fetch = async () => Response.json({ error: 'Something went wrong' }, { status, headers })
    const { billing } = setUp({ client: { dialect, fetch } })

    const outcome = await settled(billing.charge(coffee, { operationId: 'order-1', idempotencyKey: 'key-1' }))

    expect(outcome).toMatchObject(expected)
  })
})

describe('an error of NestJS or Fastify', () => {
  const reused = 'The idempotency key was reused for another amount'

  function charge(body: object, dialect = standard(), status = 400) {
    const fetch = async () => Response.json({ statusCode: status, error: 'Bad Request', ...body }, { status })
    return settled(setUp({ client: { dialect, fetch } }).billing.charge(coffee, { operationId: 'order-1' }))
  }

  test.each([
    [{ message: reused }, conflict],
    [{ message: reused, code: 'APP_ERR_17' }, conflict],
    [{ message: 'Idempotency-Key has already been used' }, conflict],
    [{ message: 'Same idempotency key, different payload' }, conflict],
    [{ message: 'Cannot reuse an idempotency key' }, conflict],
    [{ message: 'Duplicate idempotency key' }, conflict],
    [{ message: 'Idempotency key conflict' }, conflict],
    [{ message: 'Send an idempotency key' }, rejected],
    [{ message: 'The card has expired. Use a different idempotency key.' }, rejected],
    [{ message: 'The card has expired. Do not reuse the idempotency key.' }, rejected],
    [{ message: 'The coupon was already used' }, rejected],
    [{ message: 'The idempotency key can be reused', error: 'invalid_amount' }, rejected],
  ])('%j gives %j', async (body, expected) => {
    expect(await charge(body)).toMatchObject(expected)
  })

  test.each([
    ['a key conflict if read does not name it', namesNoError, conflict],
    ['a rejection if read names it', rejectsEveryError, rejected],
    ['a rejection if recordedRefusals has it', standard({ recordedRefusals: { charge: [422] } }), rejected],
  ])('about a reused key is %s', async (_, dialect, expected) => {
    expect(await charge({ error: 'Unprocessable Entity', message: reused }, dialect, 422)).toMatchObject(expected)
  })
})
