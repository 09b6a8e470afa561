/**
 * Returns the key with which the contract tests run against Stripe, or `undefined` to use the fake. A
 * `STRIPE_SECRET_KEY` alone does not select Stripe, because many developers have one in their shell.
 *
 * @throws {Error} the key is not certainly a test key. An organization's key does not show its mode
 */
export function readSandboxKey(env: Readonly<Record<string, string | undefined>>): string | undefined {
  if (env['BILLONCE_TEST_STRIPE'] !== '1') return undefined
  const key = env['STRIPE_SECRET_KEY'] ?? ''
  if (/^(?:sk|rk|rkcs)_test_\w+$/.test(key)) return key
  throw new Error(
    'STRIPE_SECRET_KEY must be the key of a sandbox (sk_test_…, rk_test_… or rkcs_test_…), because these tests ' +
      'charge cards. Nothing was sent.',
  )
}
