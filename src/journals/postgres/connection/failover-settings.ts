/**
 * Spread these into the options of every `pg` pool. In a failover, the old server often stops responding without closing
 * its connections. By default, `pg` then waits forever, and the pool stays blocked until you restart the process
 * (https://node-postgres.com/apis/client).
 *
 * @example
 * import { Pool } from 'pg'
 *
 * const pool = new Pool({ connectionString: process.env['DATABASE_URL'], ...failoverSettings })
 */
export const failoverSettings = {
  /** How long a query waits for a connection. */
  connectionTimeoutMillis: 30_000,
  /** Lets TCP notice a server that has vanished. */
  keepAlive: true,
  /** How long a connection is idle before the first probe. */
  keepAliveInitialDelayMillis: 10_000,
} as const
