/**
 * Connection handling for the journal and the webhook inbox on the user's pool: error listeners, one-time setup,
 * transactions, timeouts, and discarding broken connections.
 */
import type { EventEmitter } from 'node:events'
import { raceTimeout } from '../../core/async.ts'
import { JournalUnavailableError } from '../../core/errors.ts'
import { classifyDriverError } from './errors.ts'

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
   * @param run must send BEGIN and COMMIT itself
   * @param limitMs the timeout, including the wait for a connection. If omitted, the connection is closed after any
   *   error. The error may come from the caller's own timeout, with a query still running on the connection
   */
  async transaction<T>(run: (client: PostgresPoolClient) => Promise<T>, limitMs: number = Infinity): Promise<T> {
    let isUsable = false
    const use = async (client: PostgresPoolClient): Promise<T> => {
      try {
        return await run(client)
      } catch (error) {
        // The user's callback may swallow or wrap the database error, so run a query to see whether the connection can
        // be reused. It must also be writable: after a failover, it may point to a read-only server.
        if (limitMs < Infinity) {
          const [row] = await runAll(client, 'ROLLBACK; SHOW transaction_read_only').catch(() => [])
          isUsable = row?.['transaction_read_only'] === 'off'
        }
        throw error
      }
    }
    return await withClient(this.#pool, performance.now() + limitMs, use, () => isUsable)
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
  isUsableAfter: (error: unknown) => boolean = (error) => !classifyDriverError(error).isConnectionOver,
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
  if (!finished) throw new JournalUnavailableError('The database did not answer in time.', { fault: 'timeout' })
  return finished.result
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

export function createQuery(client: PostgresClient): Query {
  return async (text, values) => {
    // `pg` uses the simple protocol without values, and an unnamed statement with them. Neither leaves session state,
    // so both work behind a pooler.
    const result = values === undefined ? await client.query(text) : await client.query(text, values)
    // By default, `pg` returns each row as an object keyed by column name.
    return result.rows as readonly ResultRow[]
  }
}
