/** A process or tab that a test can kill in virtual time. */
import * as billonce from 'billonce'
import type { BillingClientOptions } from 'billonce'
import type { JournalStore } from 'billonce/extend'

/**
 * Returns a `createBillingClient` whose clients use this journal and network. After `kill()`, their journal calls and
 * requests never return, and no new one has an effect.
 */
export function createKillable(store: JournalStore, network: typeof fetch) {
  let isDead = false
  const never = new Promise<never>(() => {})
  const guard =
    (call: (...args: never[]) => unknown) =>
    (...args: never[]): unknown => {
      if (isDead) return never
      const result = call(...args)
      return result instanceof Promise ? result.then((value: unknown) => (isDead ? never : value)) : result
    }
  const journal = new Proxy(store, {
    get(target, name) {
      const member: unknown = Reflect.get(target, name)
      return typeof member === 'function' ? guard(member.bind(target) as () => unknown) : member
    },
  })
  const fetch = guard(network) as typeof network
  return {
    kill: (): void => void (isDead = true),
    createBillingClient: (options: BillingClientOptions) =>
      billonce.createBillingClient({ ...options, journal, fetch }),
  }
}
