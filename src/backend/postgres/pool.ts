/** The shape of the user's pool, and the use of one of its connections for a limited time. */
import { JournalUnavailableError } from '../../core/errors.ts'
import { failureOf } from './faults.ts'

/** The methods of a `Client` of `pg` that the journal uses. Also the type of a transaction of your own. */
export interface PostgresClient {
  query(text: string, values?: unknown[]): Promise<{ readonly rows: unknown[] }>
}

/** A client that belongs to a pool. */
export interface PostgresPoolClient extends PostgresClient {
  /** Returns the client to the pool; with `destroy`, ends it. */
  release(destroy?: boolean | Error): void
  on?(event: 'error', listener: (error: Error) => void): unknown
  off?(event: 'error', listener: (error: Error) => void): unknown
}

/** The methods of a `Pool` of `pg` that the journal uses. Other pools with these methods work too, such as Neon's. */
export interface PostgresPool {
  connect(): Promise<PostgresPoolClient>
  on?(event: 'error', listener: (error: Error) => void): unknown
  on?(event: 'connect', listener: (client: PostgresPoolClient) => void): unknown
  off?(event: 'error', listener: (error: Error) => void): unknown
  off?(event: 'connect', listener: (client: PostgresPoolClient) => void): unknown
}

export type Fields = Readonly<Record<string, unknown>>
export type Query = (text: string, values?: unknown[]) => Promise<readonly Fields[]>

/**
 * Uses a connection of the pool until `untilMs`. A connection that broke or did not answer in time is ended and not
 * returned to the pool, because it may still be running a statement.
 */
export async function withClient<T>(
  pool: PostgresPool,
  untilMs: number,
  use: (client: PostgresPoolClient) => Promise<T>,
): Promise<T> {
  let isLate = false
  let client: PostgresPoolClient | undefined
  // The waiting query reports an error of the connection too. This listener keeps the error event from ending the
  // process.
  const ignore = (): void => {}
  const work = (async () => {
    const connected = await pool.connect()
    if (isLate) {
      connected.release()
      throw new Error('late')
    }
    client = connected
    connected.on?.('error', ignore)
    return await use(connected)
  })()
  let timer: ReturnType<typeof setTimeout> | undefined
  const late = new Promise<never>((_, reject) => {
    timer = setTimeout(
      () => {
        isLate = true
        reject(new JournalUnavailableError('The database did not answer in time.', { fault: 'timeout' }))
      },
      Math.max(1, untilMs - performance.now()),
    )
  })
  try {
    const answer = await Promise.race([work, late])
    giveBack(client, ignore)
    return answer
  } catch (error) {
    work.catch(() => {})
    giveBack(client, ignore, isLate || failureOf(error).isConnectionOver)
    throw error
  } finally {
    clearTimeout(timer)
  }
}

function giveBack(client: PostgresPoolClient | undefined, ignore: () => void, destroy = false): void {
  // An ended connection may still emit errors, so it keeps its listener.
  if (!destroy) client?.off?.('error', ignore)
  client?.release(destroy)
}

export function queryOf(client: PostgresClient): Query {
  return async (text, values) => {
    // Without values, `pg` uses the simple protocol; with values, an unnamed statement. Neither needs the same
    // connection twice.
    const result = values === undefined ? await client.query(text) : await client.query(text, values)
    // Rows are objects by column name, as `pg` makes them by default.
    return result.rows as readonly Fields[]
  }
}
