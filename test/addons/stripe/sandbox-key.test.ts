import { expect, test } from 'vitest'
import { readSandboxKey } from './sandbox-key.ts'

const read = (key: string | undefined) => readSandboxKey({ BILLONCE_TEST_STRIPE: '1', STRIPE_SECRET_KEY: key })

test.each(['sk_live_1', 'rk_live_1', 'sk_org_1', 'pk_test_1', 'sk_live_sk_test_1', '', undefined])(
  'the contract tests reject the key %s',
  (key) => {
    expect(() => read(key)).toThrow(/must be the key of a sandbox/)
  },
)

test.each(['sk_test_1', 'rk_test_1', 'rkcs_test_1'])('the contract tests accept the key %s', (key) => {
  expect(read(key)).toBe(key)
})

test('the contract tests use the fake unless Stripe is asked for', () => {
  expect(readSandboxKey({ STRIPE_SECRET_KEY: 'sk_test_1' })).toBeUndefined()
})
