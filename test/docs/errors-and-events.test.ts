/** Runs the code of docs/production/going-live.md. */
import { expect, test, vi } from 'vitest'
import { settled, setUp, virtualTime } from '../support/world.ts'
import { runBlock } from './run-block.ts'

virtualTime()

test('the listener logs a suspicious ID, and nothing for an ordinary charge', async () => {
  const { billing } = setUp()
  const warn = vi.fn<typeof console.warn>()
  await runBlock('docs/production/going-live.md', 'billing.subscribe', { billing, console: { warn } }, 'unsubscribe')

  for (const operationId of ['order-1', 'seat:None:2026-12'])
    await settled(billing.charge({ amount: 500, currency: 'usd' }, { operationId }))

  expect(warn.mock.calls).toMatchObject([['billonce:', { type: 'suspicious-id', part: 'None' }]])
})
