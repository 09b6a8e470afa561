/** Runs the set-up for msw in docs/recipes/test-runners.md. test/testing/jest.test.ts runs its settings for Jest. */
import { createBillingClient, memoryJournal } from 'billonce'
import { createFakeApi } from 'billonce/testing'
import { expect, onTestFinished, test, vi } from 'vitest'
import { coffee } from '../support/world.ts'
import { runBlock } from './run-block.ts'

test('with the set-up for Firefox, a page bills without keepalive', async () => {
  const api = createFakeApi()
  const fetch = vi.fn(api.fetch)
  vi.stubGlobal('fetch', fetch).stubGlobal('location', new URL('https://app.example.com'))
  vi.stubGlobal('document', Object.assign(new EventTarget(), { visibilityState: 'visible' }))
  onTestFinished(() => void vi.unstubAllGlobals())
  const billing = createBillingClient({
    baseUrl: 'https://api.example.com',
    scope: 'shop/test',
    journal: memoryJournal(),
  })
  onTestFinished(() => billing.close())

  await billing.charge(coffee, { operationId: 'before' })
  await runBlock('docs/recipes/test-runners.md', 'realFetch', {}, 'undefined')
  await billing.charge(coffee, { operationId: 'after' })

  expect(fetch.mock.calls.map(([, init]) => init?.keepalive)).toEqual([true, false])
  expect(api.ledger.effects).toHaveLength(2)
})
