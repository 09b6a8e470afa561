/** Replaces workerd.ts in browser bundles (`#workerd` in package.json), so that a page loads none of it. */
import type { BillingClient } from './api.ts'
import type { BillingClientOptions } from './options.ts'

// Not an arrow function: the minifier of webpack 5.114.5 inlines one so that its parameter shadows a function that the
// client calls. test/crash/browser/bundles.test.ts runs such a page.
export function createForRuntime(
  options: BillingClientOptions,
  create: (options: BillingClientOptions) => BillingClient,
): BillingClient {
  return create(options)
}
