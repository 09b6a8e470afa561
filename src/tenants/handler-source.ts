/** Lets one scan of the journal serve the `onSettled` handlers of all scopes. */
import { getInternals } from '../core/client/internals.ts'
import type { ClientInternals } from '../core/client/internals.ts'
import type { ScanSource } from '../core/settled/scan.ts'
import type { ScopeClients } from './scope-clients.ts'
import { Stagger } from './stagger.ts'

/** @param isSaturated see {@link Stagger} */
export function toHandlerSource(
  { journal, billingApi, settings }: ClientInternals,
  clients: ScopeClients,
  isSaturated?: () => boolean,
): ScanSource {
  const stagger = new Stagger(journal.clock, clients, isSaturated)
  return {
    journal,
    billingApi,
    settings,
    endpointScope: { endpoint: settings.endpoint },
    visit: (scope, request) =>
      new Promise((resolve) => {
        void stagger.run(scope, () => {
          const running = request(getInternals(clients.get(scope)).handlers)
          resolve()
          return running
        })
      }),
  }
}
