/**
 * The signed-in account. It is in IndexedDB, because the service worker needs it too and cannot read localStorage. The
 * tokens are fake; a real app would store a short-lived one, or use a cookie.
 */
import { del, get, set } from 'idb-keyval'
import { accounts } from './accounts.ts'
import type { Account } from './accounts.ts'

const KEY = 'signed-in'

/** Not cached, because another tab may have changed it. */
export async function getSignedInAccount(): Promise<Account | undefined> {
  const id = await get<string>(KEY)
  return accounts.find((account) => account.id === id)
}

export async function signIn(account: Account): Promise<void> {
  await set(KEY, account.id)
}

export async function signOut(): Promise<void> {
  await del(KEY)
}
