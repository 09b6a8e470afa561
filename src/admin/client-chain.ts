/** Links the clients with which the command line sends one scope after another. */
import type { BillingClient } from '../core/client/api.ts'
import { getInternals } from '../core/client/internals.ts'

/**
 * Returns a function that gives each client the last success of the previous one at its endpoint. That scope may have
 * used up a shared rate limit, and a pass that knows of no success takes its 429s for an outage.
 */
export function createClientChain(): (client: BillingClient) => BillingClient {
  const previous = new Map<string, { readonly successBeganAtMs: number }>()
  return (client) => {
    const { settings, resuming } = getInternals(client)
    const { throttle } = resuming
    throttle.successBeganAtMs = previous.get(settings.endpoint)?.successBeganAtMs ?? -Infinity
    previous.set(settings.endpoint, throttle)
    return client
  }
}
