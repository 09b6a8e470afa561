/** The commands on entries from `billonce/fetch`, which only the application can send. */
import { adyenApi, journaledFetch, stripeApi } from 'billonce/fetch'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { expect, onTestFinished, test } from 'vitest'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { billonce, temporaryFolder } from './cli.ts'

inlineSqliteThread()

test(
  '`show`, `resume` and `retry` explain that only the application sends SDK requests',
  { tags: 'full' },
  async () => {
    const folder = temporaryFolder()
    onTestFinished(() => folder.remove())
    const path = folder.file('journal.sqlite')
    const journal = sqliteJournal({ path })
    const credentials = { authorization: 'Bearer sk_test_1' }

    for (const status of [402, 429, 502]) {
      const provider = (): Promise<Response> =>
        Promise.resolve(Response.json({ error: { type: 'api_error' } }, { status }))
      const { fetch, billing } = journaledFetch({
        api: stripeApi(),
        scope: 'shop',
        credentials,
        storedKeys: true,
        journal,
        fetch: provider,
        retry: { maxAttempts: 1 },
      })
      const headers = {
        ...credentials,
        'idempotency-key': `refund-${status}`,
        'content-type': 'application/x-www-form-urlencoded',
      }
      await fetch('https://api.stripe.com/v1/refunds', { method: 'POST', headers, body: 'amount=500' })
      await billing.close()
    }
    await journal.close()
    const said = async (...args: string[]): Promise<string> => {
      const { code, stdout, stderr } = await billonce([...args, '--journal', path])
      return `${code}: ${stdout}${stderr}`.replaceAll(/\s+/g, ' ')
    }
    for (const status of [402, 429, 502]) {
      const shown = await said('show', `refund-${status}`)
      expect(shown).toMatch(/^0: .*SDK/)
      expect(shown).not.toMatch(/A caller canceled|before it was sent|billonce (?:retry|resume)/)
    }
    expect(await said('resume')).toMatch(/^1: .*Skipped: 1 entry.*Only your application sends/)
    expect(await said('retry', 'refund-402')).toMatch(/^5: .*Only your application sends/)
  },
)

test.for([
  ['a decline', 'Refused', 'rejected', {}],
  ['a decline that an earlier version stored as succeeded', 'Refused', 'rejected', { readDecline: () => undefined }],
  ['a payment that waits for 3-D Secure', 'RedirectShopper', 'succeeded', {}],
] as const)("`show` and `export` print Adyen's result for %s", async ([, resultCode, state, overrides]) => {
  const folder = temporaryFolder()
  onTestFinished(() => folder.remove())
  const path = folder.file('journal.sqlite')
  const journal = sqliteJournal({ path })
  const credentials = { 'x-api-key': 'key_1' }
  const { fetch, billing } = journaledFetch({
    api: { ...adyenApi({ baseUrl: 'https://adyen.test' }), ...overrides },
    scope: 'shop',
    credentials,
    storedKeys: true,
    journal,
    fetch: async () => Response.json({ pspReference: 'PSP1', resultCode }),
  })
  const headers = { ...credentials, 'idempotency-key': 'order-1', 'content-type': 'application/json' }

  await fetch('https://adyen.test/v71/payments', { method: 'POST', headers, body: '{}' })
  await billing.close()
  await journal.close()
  expect((await billonce(['export', '--journal', path])).stdout).toContain(`,${state},${resultCode},`)

  const { stdout } = await billonce(['show', 'order-1', '--journal', path])
  expect(stdout).toContain(`${state}  ${resultCode}`)
  expect(stdout).not.toContain('It took effect')
})
