/** express-idempotency reports a known key with another body only by a message, and the order may be paid. */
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
