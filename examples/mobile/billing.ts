/** The billing client of an account. The page and the service worker must create the same one. */
import { createBillingClient, standard } from 'billonce'
import type { BillingClient } from 'billonce'
import { getSignedInAccount } from './auth.ts'

export function createBilling(scope: string): BillingClient {
  return createBillingClient({
    // The page and the worker are served from the same folder.
    baseUrl: new URL('billing', location.href).href,
    endpoint: 'rounds-api',
    scope,
    // Only this phone creates these operation IDs, so a key ages from its first attempt, and a visit can wait offline for weeks.
    names: 'own',
    // The API checks the key before it validates, so its 400 also covers a request that the browser repeated by itself.
    // That makes it safe to resend a rejected visit without a look-up.
    dialect: standard({ recordedRefusals: { usage: [400] } }),
    // Called before each attempt. A visit is only sent if the scope is its owner's.
    async credentials() {
      const account = await getSignedInAccount()
      if (!account) throw new Error('No user is signed in.')
      return { scope: account.scope, headers: { authorization: `Bearer ${account.token}` } }
    },
  })
}
