/**
 * Connection handling for the journal and the webhook inbox on the user's pool: error listeners, one-time setup,
 * transactions, timeouts, and discarding broken connections.
 */
import type { EventEmitter } from 'node:events'
import { raceTimeout } from '../../../core/async.ts'
import { JournalUnavailableError } from '../../../core/errors.ts'
import { classifyDriverError, NO_CONNECTION } from './errors.ts'

/** The part of a `pg` `Client` that billonce uses. Your own transactions have this type too. */
export interface PostgresClient {
  query(text: string, values?: unknown[]): Promise<{ readonly rows: unknown[] }>
}

/** A client that is checked out of a pool. */
export interface PostgresPoolClient extends PostgresClient {
  /** Returns the client to the pool, or closes it if `destroy` is set. */
  release(destroy?: boolean | Error): void
  on?(event: 'error', listener: (error: Error) => void): unknown
  off?(event: 'error', listener: (error: Error) => void): unknown
}

/** The part of a `pg` `Pool` that billonce uses. Compatible pools, such as Neon's, work too. */
export interface PostgresPool {
  connect(): Promise<PostgresPoolClient>
  on?(event: 'error', listener: (error: Error) => void): unknown
  on?(event: 'connect', listener: (client: PostgresPoolClient) => void): unknown
  off?(event: 'error', listener: (error: Error) => void): unknown
  off?(event: 'connect', listener: (client: PostgresPoolClient) => void): unknown
}

export type ResultRow = Readonly<Record<string, unknown>>
export type Query = (text: string, values?: unknown[]) => Promise<readonly ResultRow[]>

interface TransactionOptions {
  /** The timeout, including the wait for a connection. When it ends, the connection is closed. */
  readonly limitMs: number
  /**
   * What happens to the connection. `roll-back` returns it to the pool. Choose `close` if the error may come from the
   * caller's own timeout, because a late callback then still holds the connection.
   */
  readonly afterError: 'roll-back' | 'close'
}

const POOL_ADVICE =
  'The pool gave no connection, and without a timeout it can stay blocked after a failover. Spread failoverSettings from billonce/postgres into its options (billonce/docs/production/postgres.md).'

/** How many journals and webhook inboxes use each pool. They share one `error` and one `connect` listener. */
const poolUserCounts = new WeakMap<PostgresPool, number>()

/** One journal's or inbox's handle on a pool. */
export class Connections<Prepared> {
  readonly #pool: PostgresPool
  readonly #prepare: () => Promise<Prepared>
  #prepared: Promise<Prepared> | undefined
  #isListening = false

  /** @param prepare checks or creates the tables */
  constructor(pool: PostgresPool, prepare: () => Promise<Prepared>) {
    this.#pool = pool
    this.#prepare = prepare
  }

  /**
   * Adds error listeners, because an unhandled `error` event crashes the process. `pg` emits one on the pool when an
   * idle connection breaks, and on the client while it is checked out, even at the very moment of checkout.
   */
  listen(): void {
    if (this.#isListening) return
    this.#isListening = true
    const others = poolUserCounts.get(this.#pool) ?? 0
    poolUserCounts.set(this.#pool, others + 1)
    if (others > 0) return
    this.#pool.on?.('error', ignore)
    this.#pool.on?.('connect', ignoreClientErrors)
  }

  /** Runs `prepare` once. After an error, the next call tries again. */
  open(): Promise<Prepared> {
    this.listen()
    this.#prepared ??= this.#prepare().catch((error: unknown) => {
      this.#prepared = undefined
      throw error
    })
    return this.#prepared
  }

  /**
   * Runs a transaction, and rolls it back if `run` throws.
   *
   * @param opening BEGIN, and the first statements. They are retried if the connection turns out to be dead
   * @param run gets the rows of `opening`, and must send COMMIT itself
   */
  async transaction<T>(
    opening: string,
    run: (client: PostgresPoolClient, rows: readonly ResultRow[]) => Promise<T>,
    { limitMs, afterError }: TransactionOptions,
  ): Promise<T> {
    let isUsable = false
    let hasBegun = false

    const use = async (client: PostgresPoolClient): Promise<T> => {
      try {
        const rows = await runAll(client, opening)
        hasBegun = true
        return await run(client, rows)
      } catch (error) {
        // The user's callback may swallow or wrap the database error, so run a query to see whether the connection can
        // be reused. It must also be writable: after a failover, it may point to a read-only server.
        if (afterError === 'roll-back') {
          const [row] = await runAll(client, 'ROLLBACK; SHOW transaction_read_only').catch(() => [])
          isUsable = row?.['transaction_read_only'] === 'off'
        }
        throw error
      }
    }

    return await withLiveClient(this.#pool, performance.now() + limitMs, use, {
      mayRetry: () => !hasBegun,
      isUsableAfter: () => isUsable,
    })
  }

  /** Removes the error listeners, unless another journal or inbox still uses the pool. */
  close(): void {
    if (!this.#isListening) return
    this.#isListening = false
    const others = (poolUserCounts.get(this.#pool) ?? 1) - 1
    poolUserCounts.set(this.#pool, others)
    if (others > 0) return
    this.#pool.off?.('error', ignore)
    this.#pool.off?.('connect', ignoreClientErrors)
  }
}

function ignore(): void {}

function ignoreClientErrors(client: PostgresPoolClient): void {
  client.on?.('error', ignore)
}

/** Keeps a connection that breaks in an ORM's transaction from crashing the process. Ignores anything but a `pg` pool. */
export function ignoreCheckedOutErrors(pool: unknown): void {
  const emitter = pool as Partial<Pick<EventEmitter, 'on' | 'listeners'>> | undefined
  if (emitter?.listeners?.('acquire').includes(ensureErrorListener) === false)
    emitter.on?.('acquire', ensureErrorListener)
}

function ensureErrorListener(client: EventEmitter): void {
  if (!client.listeners('error').includes(ignore)) client.on('error', ignore)
}

/**
 * Checks out a connection, runs `use` until `untilMs` at the latest, and releases it. A connection that broke or timed
 * out is closed, because it may still be running a statement.
 *
 * @param isUsableAfter whether the connection may return to the pool after `use` has thrown this error
 */
export async function withClient<T>(
  pool: PostgresPool,
  untilMs: number,
  use: (client: PostgresPoolClient) => Promise<T>,
  isUsableAfter: (error: unknown) => boolean = (error) => !classifyDriverError(error).isConnectionLost,
): Promise<T> {
  let isLate = false
  let checkedOut: CheckedOutClient | undefined

  const work = async (): Promise<{ readonly result: T } | undefined> => {
    const client = await pool.connect()
    if (isLate) {
      client.release()
      return undefined
    }

    checkedOut = new CheckedOutClient(client)
    const result = await use(client)
    if (checkedOut.isStandbySkipped) throw new Error('The wait of a commit for the synchronous standby was canceled.')
    return { result }
  }

  const finished = await raceTimeout(work(), Math.max(1, untilMs - performance.now())).catch((error: unknown) => {
    checkedOut?.release(isUsableAfter(error))
    throw error
  })

  isLate = !finished
  checkedOut?.release(!isLate)
  if (finished) return finished.result

  const advice = checkedOut ? '' : ` ${lacksConnectionTimeout(pool) ? POOL_ADVICE : NO_CONNECTION}`
  throw new JournalUnavailableError(`The database did not answer in time.${advice}`, { fault: 'timeout' })
}

/**
 * By default, `pg` waits forever for a new connection, which keeps its place in the pool meanwhile
 * (https://node-postgres.com/apis/pool). Returns `false` for a pool of another kind.
 */
function lacksConnectionTimeout(pool: PostgresPool): boolean {
  const { options } = pool as { readonly options?: { readonly connectionTimeoutMillis?: number } }
  return 'waitingCount' in pool && options !== undefined && !options.connectionTimeoutMillis
}

/**
 * Like {@link withClient}, but moves on to the next connection if one is dead.
 *
 * @param mayRetry whether `use` can run again after it has failed
 */
export async function withLiveClient<T>(
  pool: PostgresPool,
  untilMs: number,
  use: (client: PostgresPoolClient) => Promise<T>,
  { mayRetry, isUsableAfter }: { mayRetry?: () => boolean; isUsableAfter?: () => boolean } = {},
): Promise<T> {
  let maxRetries: number | undefined
  for (let retries = 0; ; retries += 1) {
    let hasConnected = false
    const useClient = (client: PostgresPoolClient): Promise<T> => {
      hasConnected = true
      return use(client)
    }

    try {
      return await withClient(pool, untilMs, useClient, isUsableAfter)
    } catch (error) {
      // The last retry gets a new connection.
      maxRetries ??= countIdleConnections(pool) + 1
      const isDead = hasConnected && classifyDriverError(error).kind === 'broken'
      if (!isDead || mayRetry?.() === false || retries >= maxRetries) throw error
    }
  }
}

/** How many more connections may be dead. After a serverless function was frozen, all idle connections can be. */
export function countIdleConnections(pool: PostgresPool): number {
  /** The default size of a pool of `pg`, for a wrapper that does not tell. */
  const USUAL_POOL_SIZE = 10
  const { idleCount } = pool as { readonly idleCount?: unknown }
  return typeof idleCount === 'number' ? idleCount : USUAL_POOL_SIZE
}

/** Whether the pool says that callers are waiting for a connection. */
export function isExhausted(pool: PostgresPool): boolean {
  return Boolean((pool as { readonly waitingCount?: number }).waitingCount)
}

/**
 * Opens one connection beside a pool of `pg` for which callers are waiting, with the same settings and `connect`
 * listeners.
 *
 * @returns `undefined` if no caller is waiting, or the pool is of another kind
 */
export function openSparePool(pool: PostgresPool): (PostgresPool & { end(): Promise<void> }) | undefined {
  type PgPool = PostgresPool & EventEmitter & { options?: object; end(): Promise<void> }
  const { options, constructor } = pool as PgPool
  if (!options || !isExhausted(pool) || constructor === Object) return undefined
  // Name the password, because `pg` makes that property non-enumerable.
  const { password } = options as { readonly password?: unknown }
  const spare = new (constructor as new (options: object) => PgPool)({ ...options, password, min: 0, max: 1 })
  spare.on('error', ignore)
  for (const listener of (pool as PgPool).listeners('connect')) spare.on('connect', listener as () => void)
  return spare
}

type Listen = (event: 'error' | 'notice', listener: (detail: object) => void) => unknown

/** Watches a checked-out connection for errors and replication warnings. */
class CheckedOutClient {
  /**
   * `true` if a commit may not have reached the synchronous standby. When the wait for the standby is canceled, COMMIT
   * still succeeds, with only a warning (PostgreSQL, syncrep.c).
   */
  isStandbySkipped = false
  readonly #client: Pick<PostgresPoolClient, 'release'> & { readonly on?: Listen; readonly off?: Listen }
  #isBroken = false
  readonly #onError = (): void => void (this.#isBroken = true)
  readonly #onNotice = (notice: object): void => {
    this.isStandbySkipped ||= 'routine' in notice && notice.routine === 'SyncRepWaitForLSN'
  }

  constructor(client: Pick<PostgresPoolClient, 'release'>) {
    this.#client = client
    this.#client.on?.('error', this.#onError)
    this.#client.on?.('notice', this.#onNotice)
  }

  release(isUsable: boolean): void {
    const isEnded = this.#isBroken || !isUsable
    this.#client.off?.('notice', this.#onNotice)
    // A closed connection may still emit errors, so keep its error listener.
    if (!isEnded) this.#client.off?.('error', this.#onError)
    this.#client.release(isEnded)
  }
}

/** Runs a multi-statement string and returns the rows of all statements. */
export async function runAll(client: PostgresClient, sql: string): Promise<readonly ResultRow[]> {
  const results = await client.query(sql)
  const all = Array.isArray(results) ? (results as (typeof results)[]) : [results]
  // `concat` is several times faster than `flatMap`.
  return ([] as unknown[]).concat(...all.map(({ rows }) => rows)) as ResultRow[]
}

/**
 * Makes a read call `now()`, because Hyperdrive caches reads unless they call a volatile or stable function:
 * https://developers.cloudflare.com/hyperdrive/concepts/query-caching/. PostgreSQL skips the unused `WITH` query.
 */
export function preventCaching(text: string): string {
  const isRead = /^\s*(?:SELECT|WITH|\()/.test(text) && !/\b(?:INSERT|UPDATE|DELETE) /.test(text)
  if (!isRead) return text
  const [keywords] = /^\s*WITH(?: RECURSIVE)?/.exec(text) ?? []
  const uncached = 'uncached AS (SELECT now())'
  return keywords ? `${keywords} ${uncached},${text.slice(keywords.length)}` : `WITH ${uncached} ${text}`
}

export function createQuery(client: PostgresClient): Query {
  return async (text, values) => {
    // `pg` uses the simple protocol without values, and an unnamed statement with them. Neither leaves session state,
    // so both work behind a pooler.
    const sql = preventCaching(text)
    const result = values === undefined ? await client.query(sql) : await client.query(sql, values)
    // By default, `pg` returns each row as an object keyed by column name.
    return result.rows as readonly ResultRow[]
  }
}
