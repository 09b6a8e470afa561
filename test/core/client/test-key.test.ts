/** A server whose scope says live does not start with a provider's test key. */
import { createBillingClient, memoryJournal } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { mollie } from 'billonce/checkout'
import { stripePayments } from 'billonce/stripe'
import { build } from 'esbuild'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'

beforeEach(() => void vi.stubEnv('NODE_ENV', undefined))
afterEach(() => void vi.unstubAllEnvs())

const returnUrl = 'https://shop.test/'

function createClient(scope: string, authorization: string, more: Partial<BillingClientOptions> = {}) {
  const options = { baseUrl: 'https://api.test', scope, credentials: { authorization }, journal: memoryJournal() }
  return createBillingClient({ ...options, ...more })
}

describe.each([
  { field: 'credentials', create: (scope: string, key: string) => createClient(scope, `Bearer ${key}`) },
  {
    field: 'secretKey',
    create: (scope: string, secretKey: string) =>
      stripePayments({ scope, secretKey, returnUrl, journal: memoryJournal(), onPaid() {} }),
  },
])('$field', ({ field, create }) => {
  test.each([undefined, 'production', 'staging'])('rejects a test key in a live scope with NODE_ENV=%s', (mode) => {
    vi.stubEnv('NODE_ENV', mode)

    const start = () => create('shop/live', 'sk_test_hunter2')

    expect(start).toThrow(expect.objectContaining({ name: 'InvalidInputError', field }))
    expect(start).toThrow(expect.objectContaining({ message: expect.not.stringContaining('hunter2') }))
  })

  test("rejects an organization's test key", () => {
    expect(() => create('shop/live', 'sk_org_test_1')).toThrow('has a test key')
  })

  test.each([
    ['NODE_ENV', 'development'],
    ['NODE_ENV', 'test'],
    ['NODE_TEST_CONTEXT', 'child-v8'],
    ['NEXT_PHASE', 'phase-production-build'],
  ])('accepts a test key in a live scope with %s=%s', (name, value) => {
    vi.stubEnv(name, value)

    expect(() => create('shop/live', 'sk_test_1')).not.toThrow()
  })

  test.each([
    ['shop/live', 'sk_live_1'],
    ['shop/test', 'sk_test_1'],
    ['shop/test', 'sk_live_1'],
    ['live/test', 'sk_test_1'],
    ['olive/staging', 'sk_test_1'],
  ])('accepts the scope %s with %s', (scope, key) => {
    expect(() => create(scope, key)).not.toThrow()
  })
})

test.each(['Bearer rk_test_1', 'Bearer sk_org_test_1', 'Bearer sk_sbox_1', `Basic ${btoa('rzp_test_1:secret')}`])(
  'recognizes the test key in %s',
  (authorization) => expect(() => createClient('shop/live', authorization)).toThrow('has a test key'),
)

test.each([`Basic ${btoa('rzp_live_1:secret')}`, 'Basic not*base64', 'Bearer sk_org_live_1', 'Bearer task_test_1'])(
  'does not take %s for a test key',
  (authorization) => expect(() => createClient('shop/live', authorization)).not.toThrow(),
)

test('takes a token that begins with test_ for a test key only at Mollie', () => {
  const dialect = mollie({ returnUrl: () => returnUrl })

  expect(() => createClient('shop/live', 'Bearer test_1', { dialect })).toThrow('has a test key')
  expect(() => createClient('shop/live', 'Bearer test_1')).not.toThrow()
})

test.each([
  [['browser'], false],
  [['workerd', 'worker', 'browser'], true],
  [['edge-light', 'browser'], true],
])('a bundle for %j has the check: %s', async (conditions, hasCheck) => {
  const { outputFiles } = await build({
    stdin: { contents: "export * from '#test-key'", resolveDir: import.meta.dirname },
    conditions: ['billonce-source', ...conditions],
    bundle: true,
    format: 'esm',
    write: false,
  })

  expect(outputFiles[0]?.text.includes('has a test key')).toBe(hasCheck)
})
