/** Runs the PayPal program of docs/addons/official-sdks.md with the real SDK. */
import { Client, PaymentsController } from '@paypal/paypal-server-sdk'
import { memoryJournal } from 'billonce'
import { journaledFetch, paypalApi } from 'billonce/fetch'
import type { JournaledFetch, JournaledFetchOptions } from 'billonce/fetch'
import { expect, onTestFinished, test, vi } from 'vitest'
import { HOUR_MS } from '../../src/core/util/time.ts'
import { runBlock } from './run-block.ts'

test('a repeated PayPal refund is sent once, and an expired token is replaced', async () => {
  /** The token of each refund. This fake does not deduplicate. */
  const refunds: (string | null)[] = []
  let tokens = 0
  const fetch: typeof globalThis.fetch = async (input, init) => {
    const { url, headers } = new Request(input, init)
    if (url.endsWith('/oauth2/token')) {
      return Response.json({ access_token: `token-${++tokens}`, token_type: 'Bearer', expires_in: 3600 })
    }
    refunds.push(headers.get('authorization'))
    return Response.json({ id: `refund-${refunds.length}` }, { status: 201 })
  }
  const scope = {
    Client,
    paypalApi,
    journaledFetch: (options: JournaledFetchOptions) => journaledFetch({ ...options, fetch, journal: memoryJournal() }),
  }
  type Program = { paypal: Client; billing: JournaledFetch['billing'] }
  const program = await runBlock<Program>('docs/addons/official-sdks.md', 'paypalApi(', scope, '{ paypal, billing }')
  onTestFinished(() => program.billing.close())
  const payments = new PaymentsController(program.paypal)
  const refund = async (paypalRequestId: string) =>
    (await payments.refundCapturedPayment({ captureId: 'c_1', paypalRequestId, body: {} })).result.id

  const ids = [await refund('refund:order-1')]
  const { now } = Date
  const clock = vi.spyOn(Date, 'now').mockImplementation(() => now() + 2 * HOUR_MS)
  onTestFinished(() => clock.mockRestore())
  ids.push(await refund('refund:order-1'), await refund('refund:order-2'))

  expect(ids).toEqual(['refund-1', 'refund-1', 'refund-2'])
  expect(refunds).toEqual([expect.stringMatching(/^Bearer token-/), expect.stringMatching(/^Bearer token-/)])
  expect(refunds[1]).not.toBe(refunds[0])
})
