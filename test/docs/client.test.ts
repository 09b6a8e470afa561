/** Runs the custom write of docs/client.md against a server that puts its result into `status`. */
import { createBillingClient, jsonWrite, memoryJournal } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { expect, test, vi } from 'vitest'
import { runBlock } from './run-block.ts'

test.each([
  ['succeeded', 'succeeded'],
  ['pending', 'accepted'],
  ['failed', 'unknown'],
])('a refund with the status %s has the outcome %s', async (status, expected) => {
  const fetch = vi.fn(() => Promise.resolve(Response.json({ id: 're_1', amount: 500, status })))
  const unwrap = vi.fn()
  const scope = {
    createBillingClient: (options: BillingClientOptions) =>
      createBillingClient({ ...options, fetch, journal: memoryJournal() }),
    jsonWrite,
    unwrap,
  }

  await runBlock('docs/client.md', "kind: 'refund'", scope, 'billing.close()')

  expect(unwrap).toHaveBeenCalledExactlyOnceWith(expect.objectContaining({ status: expected }))
  expect(fetch).toHaveBeenCalledOnce()
})
