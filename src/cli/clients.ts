/** Creates the client for one endpoint and scope, from the stored entries, the config module and the flags. */
import { createBillingClient } from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import type { Config } from './input/config.ts'
import type { SendSettings } from './input/credentials.ts'
import type { Group } from './journal/groups.ts'

export function findBaseUrl(group: Group, sending: SendSettings | undefined, config: Config): string | undefined {
  if (!group.endpointNamed) return group.endpoint
  return sending?.baseUrl ?? config.options.baseUrl
}

/** Runs `work` and closes the client afterwards, even after an error. The journal stays open. */
export async function withClient<T>(client: BillingClient, work: (client: BillingClient) => Promise<T>): Promise<T> {
  try {
    return await work(client)
  } finally {
    await client.close()
  }
}

/** A reserved host that never resolves (RFC 6761), for clients that do not send. */
const UNREACHABLE_URL = 'https://billonce.invalid/'

/**
 * Creates the client for one endpoint and scope. Without `sending`, it has no credentials and only accesses the
 * journal.
 */
export function createGroupClient(
  group: Group,
  store: JournalStore,
  config: Config,
  sending?: SendSettings,
  overrides: Partial<BillingClientOptions> = {},
): BillingClient {
  const { credentials, ...options } = config.options
  const auth = sending ? { credentials: sending.credentials ?? credentials } : {}
  return createBillingClient({
    ...options,
    ...overrides,
    ...auth,
    journal: store,
    scope: group.scope,
    baseUrl: findBaseUrl(group, sending, config) ?? UNREACHABLE_URL,
    endpoint: group.endpointNamed ? group.endpoint : undefined,
  })
}
