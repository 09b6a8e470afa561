/** Runs the test for a server's wording in docs/responses.md, and each of its two remedies. */
import * as billonce from 'billonce'
import { expect, test } from 'vitest'
import { BASE_URL, SCOPE, settled, virtualTime } from '../support/world.ts'
import { runBlock } from './run-block.ts'

virtualTime()

test.each([
  [400, 'E99', 'rejected'],
  [409, 'E99', 'unknown, delivery: continues'],
  [422, { code: 'idempotency_key_reused' }, 'unknown, delivery: ended'],
  [400, 'E17', 'unknown, delivery: ended'],
  [409, 'E17', 'unknown, delivery: ended'],
])('a %i with the error %j for a used key prints "%s"', async (status, error, expected) => {
  const billed = new Set<string | null>()
  const fetch: typeof globalThis.fetch = async (url, init) => {
    const key = new Request(url, init).headers.get('idempotency-key')
    if (billed.has(key)) return Response.json({ error }, { status })

    billed.add(key)
    return Response.json({ status: 'paid', id: 'pay_1' })
  }
  const lines: string[] = []
  const options = { baseUrl: BASE_URL, scope: SCOPE, fetch }
  const scope = { ...billonce, options, console: { log: (line: string) => lines.push(line) } }

  await settled(runBlock('docs/responses.md', ['testUsedKey', 'E17'], scope, 'testUsedKey({ ...options, dialect })'))

  expect(lines).toEqual(['succeeded', expected])
  expect(billed.size).toBe(1)
})
