/** The client that `tenants.client()` returns. It holds only its scope, and forwards each call to the scope's client. */
import type { BillingClient } from '../core/client/api.ts'
import { attachLazyInternals, getInternals } from '../core/client/internals.ts'
import type { ScopeClients } from './scope-clients.ts'

type ForwardedMethod = 'charge' | 'recordUsage' | 'consumeCredits' | 'write' | 'start' | 'resume' | 'find' | 'cancel'

/** @param subscriptions keeps a client with a listener from being collected, which would lose the listener */
export function createLazyClient(scope: string, clients: ScopeClients, subscriptions: Set<object>): BillingClient {
  const forward = <Name extends ForwardedMethod>(name: Name): BillingClient[Name] =>
    ((...args: unknown[]): unknown => Reflect.apply(clients.get(scope)[name], undefined, args)) as BillingClient[Name]

  const client: BillingClient = {
    charge: forward('charge'),
    recordUsage: forward('recordUsage'),
    consumeCredits: forward('consumeCredits'),
    write: forward('write'),
    start: forward('start'),
    resume: forward('resume'),
    find: forward('find'),
    cancel: forward('cancel'),
    subscribe(listener) {
      const { journal } = getInternals(clients.get(scope))
      const unsubscribe = journal.events.subscribe(listener)
      const subscription = { journal }
      subscriptions.add(subscription)

      return () => {
        subscriptions.delete(subscription)
        unsubscribe()
      }
    },
    close: doNothing,
    [Symbol.asyncDispose]: doNothing,
  }

  attachLazyInternals(client, () => getInternals(clients.get(scope)))
  return client
}

/** The `close()` of a lazy client. Other jobs share the scope's real client, so only `tenants.close()` closes that. */
async function doNothing(): Promise<void> {}
