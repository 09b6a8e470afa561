/** Runs the charge route of docs/guides/own-api/your-own-api.md against a server that charges and then throws. */
import { apiDialect, memoryJournal } from 'billonce'
import { expect, test, vi } from 'vitest'
import { settled, virtualTime } from '../support/world.ts'
import { useInvoices } from './invoices.ts'
import { createKillable } from './killable.ts'
import { runBlock } from './run-block.ts'

const { defineGuideInvoices } = useInvoices()
virtualTime()

const useKey = (code: string): string => code.replace(/ +lookUp: .*/, '').replace('  writes: {', 'lookUp, $&')

test.for([
  ['search', undefined],
  ['look-up by key', useKey],
] as const)("with the manual's %s, the card is charged once", async ([, edit]) => {
  const chargedKeys: string[] = []
  const fetch: typeof globalThis.fetch = async (input, init) => {
    const { method, headers, url } = new Request(input, init)
    if (method === 'POST') {
      chargedKeys.push(headers.get('idempotency-key') ?? '')
      return Response.json({ error: 'mail_failed' }, { status: 500 })
    }

    const isFound = url === `https://shop.example/api/payments/by-key/${chargedKeys[0]}`
    const payment = { ref: 'pay_7', state: 'paid', total: 50, currency: 'usd' }
    if (url.endsWith('/payments?order=order-991')) return Response.json([{ ...payment, order: 'order-991' }])
    return isFound ? Response.json(payment) : new Response(null, { status: 404 })
  }
  const shipOrder = vi.fn()
  const scope = {
    ...createKillable(memoryJournal(), fetch),
    apiDialect,
    invoices: await defineGuideInvoices({ shipOrder }),
    process: { env: { BILLING_TOKEN: 'token' } },
  }

  const paying = runBlock(
    ['docs/look-ups.md', 'docs/guides/own-api/your-own-api.md'],
    ['const lookUp', 'polls pending payments'],
    scope,
    "invoices.collect(billing, 'order-991')",
    edit,
  )

  expect(await settled(paying)).toMatchObject({ status: 'succeeded' })
  expect(chargedKeys).toHaveLength(1)
  expect(shipOrder).toHaveBeenCalledExactlyOnceWith('order-991')
})
