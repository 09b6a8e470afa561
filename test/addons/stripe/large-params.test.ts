/** Stripe's own parameters are copied before they are encoded, so their size has to be checked first. */
import { expect, test, vi } from 'vitest'
import { readForm } from '../../../src/addons/stripe/api/form.ts'

test('rejects a large Buffer or array without reading its items', () => {
  const read = vi.fn<() => number>(() => 0)
  const file = Object.assign(Buffer.alloc(100_000), { toJSON: read })
  const rows = Object.defineProperty(Array.from({ length: 100_000 }), 0, { get: read })

  for (const metadata of [{ file }, { rows }]) expect(() => readForm({ metadata }, 'stripe')).toThrow('50,000 values')

  expect(read).not.toHaveBeenCalled()
})

test('accepts 100 line items with 50 metadata keys each', () => {
  const metadata = Object.fromEntries(Array.from({ length: 50 }, (_, index) => [`key_${index}`, 'value']))
  const items = Array.from({ length: 100 }, () => ({ quantity: 1, price_data: { product_data: { metadata } } }))

  expect(() => readForm({ line_items: items }, 'stripe')).not.toThrow()
})
