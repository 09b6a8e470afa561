/** The billing client of an account. The page and the service worker must create the same one. */
import { createBillingClient, standard } from 'billonce'
import type { BillingClient } from 'billonce'
import { getSignedInAccount } from './auth.ts'
import { addToHistory } from './history.ts'
import { parseVisit } from './visits.ts'

/** @param onResult called after the result of a visit was handled */
export function createBilling(scope: string, onResult?: () => void): BillingClient {
  return createBillingClient({
    // The page and the worker are served from the same folder.
    baseUrl: new URL('billing', location.href).href,
    endpoint: 'rounds-api',
    scope,
    // Only this phone creates these operation IDs, so a key ages from its first attempt, and a visit can wait
    // offline for weeks. After a lost journal, sending an ID again can bill twice.
    operationIds: 'local',
    dialect: standard({
      // A visit that was sent into dead Wi-Fi is retried for this long. The API has to keep keys at least as long, or
      // a late retry is billed twice.
      keyRetentionMs: 30 * 86_400_000,
      // The API checks the key before it validates, so its 400 also covers a request that the browser repeated by
      // itself. That makes it safe to resend a rejected visit without a look-up.
      recordedRefusals: { usage: [400] },
    }),
    // Called before each attempt. A visit is only sent if the scope is its owner's.
    async credentials() {
      const account = await getSignedInAccount()
      if (!account) throw new Error('No user is signed in.')
      return { scope: account.scope, headers: { authorization: `Bearer ${account.token}` } }
    },
    onSettled: {
      // Runs at least once for each result, in the page or the service worker, also if the app was killed in between.
      async usage(outcome, { request }) {
        const visit = parseVisit(outcome.operationId, request)
        // A rejected or expired visit stays in the waiting store as `stuck`, until alerts.ts hands it over.
        if (outcome.status === 'succeeded') {
          await addToHistory(scope, { ...visit, status: 'booked', receiptId: outcome.receipt.id })
        } else if (outcome.status === 'canceled' && outcome.by === 'caller') {
          await addToHistory(scope, { ...visit, status: 'withdrawn' })
        }

        onResult?.()
      },
    },
  })
}
