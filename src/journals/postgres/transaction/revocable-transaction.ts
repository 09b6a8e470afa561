/**
 * Stops the queries of a callback that has failed. If one branch of a `Promise.all` fails, the others keep running.
 * Their writes would follow our ROLLBACK and commit by themselves, and the callback's retry would repeat them.
 */
import { JournalUnavailableError } from '../../../core/errors.ts'

/** A registered symbol, because the ORM adapter may come from another copy of the package. */
const REVOCABLE = Symbol.for('billonce.revocable-transaction')

interface Revocable {
  /** Makes every later query of the callback reject. */
  readonly revoke: () => void
  /** The same transaction for our own statements, which go on after `revoke`. */
  readonly original: unknown
}

/**
 * Gives `work` a transaction whose queries reject once `work` has failed.
 *
 * @param db a client of `pg`, or a transaction of Drizzle on such a client
 */
export async function revokeOnFailure<Db extends object, T>(db: Db, work: (db: Db) => T | Promise<T>): Promise<T> {
  let isRevoked = false
  const revocable: Revocable = { revoke: () => void (isRevoked = true), original: db }

  const handler: ProxyHandler<object> = {
    get(target, name) {
      if (name === REVOCABLE) return revocable
      const value: unknown = Reflect.get(target, name)

      // Drizzle has no public hook. Its builders, prepared statements and nested transactions all send through
      // `session.client`
      // (https://github.com/drizzle-team/drizzle-orm/blob/main/drizzle-orm/src/node-postgres/session.ts).
      if (name === 'session' || name === 'client') return wrapObject(value, handler)
      if (name === 'query' && typeof value === 'object') return wrapObject(value, tablesHandler)
      if (name !== 'query' || typeof value !== 'function') return value

      // Check in the call, because the callback may have kept this function.
      return (...args: unknown[]): unknown => (isRevoked ? rejectQuery(args.at(-1)) : value.apply(target, args))
    },
  }

  // In Drizzle's `db.query.users`, each table has that `session` too. A late read could fail the connection's next
  // transaction.
  const tablesHandler: ProxyHandler<object> = { get: (tables, name) => wrapObject(Reflect.get(tables, name), handler) }

  try {
    return await work(new Proxy<Db>(db, handler))
  } catch (error) {
    revocable.revoke()
    throw error
  }
}

/** Returns `undefined` for a transaction that does not come from {@link revokeOnFailure}, such as Prisma's. */
export function findRevocable(db: unknown): Revocable | undefined {
  return (db as { readonly [REVOCABLE]?: Revocable } | null | undefined)?.[REVOCABLE]
}

function wrapObject(value: unknown, handler: ProxyHandler<object>): unknown {
  return typeof value === 'object' && value !== null ? new Proxy(value, handler) : value
}

/** Fails like a query of `pg`, through its callback or its promise. A throw in a timer would end the process. */
function rejectQuery(callback: unknown): Promise<never> | undefined {
  const error = new JournalUnavailableError(
    'This query was not sent, because its callback has failed or declined, and was rolled back. Await every query before the callback ends.',
    { fault: 'unavailable' },
  )
  if (typeof callback === 'function') {
    queueMicrotask(() => callback(error))
    return undefined
  }

  // Mark it as handled, or a query that nothing awaits would end the process too.
  const rejected = Promise.reject(error)
  rejected.catch(() => {})
  return rejected
}
