/** Links the clients with which the command line sends one scope after another. */
import type { BillingClient } from '../core/client/api.ts'
import { getInternals } from '../core/client/internals.ts'
import type { ClientInternals } from '../core/client/internals.ts'

/**
 * Returns a function that gives each client the last success of the previous one at its endpoint. That scope may have
 * used up a shared rate limit, and a pass that knows of no success takes its 429s for an outage. The clients also share
 * their count of writes that have stopped, or an outage would cost a few in every scope.
 */
export function createClientChain(): (client: BillingClient) => BillingClient {
  const previous = new Map<string, ClientInternals['resuming']>()
  return (client) => {
    const { settings, resuming } = getInternals(client)
    resuming.continueAfter(previous.get(settings.endpoint) ?? resuming)
    previous.set(settings.endpoint, resuming)
    return client
  }
}
