/** `statuses` on a dialect that wraps `standard()`. */
import { backend, standard } from 'billonce'
import { reconcile } from 'billonce/admin'
import type { Dialect } from 'billonce/extend'
import { expect, test } from 'vitest'
import { coffee, setUp, settled, virtualTime } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const statuses = { 'im Einzug': 'processing', geplatzt: 'failed' } as const

function charge(dialect: Dialect, status: string) {
  const { billing } = setUp({ client: { dialect, fetch: async () => Response.json({ id: 'ch_1', status }) } })
  return settled(billing.charge(coffee, order))
}

test.each([standard(), backend()])(
  'applies custom statuses to the responses of a wrapped $name dialect',
  async (dialect) => {
    expect(await charge({ ...dialect, statuses }, 'im Einzug')).toMatchObject({ status: 'accepted' })
    expect(await charge({ ...dialect, statuses }, 'geplatzt')).toMatchObject({ reason: 'receipt-differs' })
  },
)

test('lets the statuses of a wrapper override the statuses option, in any spelling', async () => {
  const dialect = { ...standard({ statuses: { IM_EINZUG: 'succeeded', offen: 'processing' } }), statuses }
  expect(await charge(dialect, 'im Einzug')).toMatchObject({ status: 'accepted' })
  expect(await charge(dialect, 'offen')).toMatchObject({ status: 'accepted' })
})

test('applies the statuses of a wrapper to look-ups', async () => {
  const dialect = { ...standard({ lookUp: { path: ({ key }) => `v1/writes/${key}` } }), statuses }
  const fetch: typeof globalThis.fetch = async (_url, init) =>
    Response.json({ id: 'ch_1', status: init?.method === 'GET' ? 'geplatzt' : 'processing' })
  const { billing } = setUp({ client: { dialect, fetch } })
  await settled(billing.charge(coffee, order))
  expect(await settled(reconcile(billing))).toMatchObject({ rejected: 1, succeeded: 0 })
})

test('throws if a status is mapped to a misspelled meaning', () => {
  const dialect = { ...standard(), statuses: { geplatzt: 'faild' as 'failed' } }
  expect(() => setUp({ client: { dialect } })).toThrow(expect.objectContaining({ field: 'statuses.geplatzt' }))
})
