/** Tenants whose bearer token, account and customer are all named like their scope. */
import { createBillingClient } from 'billonce'
import type { BillingClientOptions, Credentials, CredentialsRequest } from 'billonce'
import type { FakeApi, IncomingRequest } from 'billonce/testing'
import { expect } from 'vitest'
import { BASE_URL } from '../support/world.ts'

export const usage = (scope: string) => ({ meter: 'tokens', quantity: 1, customer: scope })

export function getCredentials({ scope }: CredentialsRequest): Credentials {
  return { scope, headers: { authorization: `Bearer ${scope}` } }
}

export function findAccount({ headers }: IncomingRequest): string | undefined {
  return new Headers(headers).get('authorization')?.replace('Bearer ', '')
}

/** Lists the account of each effect, and checks that none paid for another tenant. */
export function listBilled({ ledger }: FakeApi): string[] {
  expect(ledger.effects.filter(({ account, params }) => account !== params['customer'])).toEqual([])
  return ledger.effects.map(({ account }) => account).toSorted()
}

/** Stores unsent usage, as a process without credentials leaves it. */
export async function leaveUsage(
  options: Partial<BillingClientOptions>,
  scopes: readonly string[],
  count = 1,
): Promise<void> {
  for (const scope of scopes) {
    const credentials = (): Promise<never> => Promise.reject(new Error('No key.'))
    const billing = createBillingClient({ baseUrl: BASE_URL, ...options, scope, credentials })
    for (let number = 1; number <= count; number += 1)
      await billing.recordUsage(usage(scope), { operationId: `left-${number}` })
    await billing.close()
  }
}
