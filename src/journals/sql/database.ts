/** Runs statements on a driver: retries transient failures, and turns the rest into typed errors. */
import pRetry, { AbortError } from 'p-retry'
import { JournalUnavailableError } from '../../core/errors.ts'
import type { JournalFault } from '../../core/errors.ts'
import { IN_TRANSACTION } from './synchronous.ts'

/** A value for a `?` in a statement. */
export type SqlValue = string | number | null

/**
 * An SQLite database, version 3.38 or newer. Each call runs one statement in a transaction of its own, and sees every
 * write that has resolved in any process. A read replica that lags does not qualify.
 *
 * On a local file, run `PRAGMA synchronous = EXTRA` and `PRAGMA fullfsync = ON` on every connection that writes, outside
 * a transaction, and again after reopening it. With SQLite's defaults, a power failure can undo the last commit, and
 * with it the entry of a request that was already sent. `sqlJournal` does not set these for your own driver.
 */
export interface SqlDriver {
  /** Runs a `SELECT`, and returns its rows as objects keyed by column name. */
  all(sql: string, values: SqlValue[]): Promise<readonly unknown[]>
  /** Runs a write, and returns the number of rows that it changed. Resolves only once the write is durable. */
  run(sql: string, values: SqlValue[]): Promise<number>
}

export type Row = Readonly<Record<string, unknown>>

export interface WriteResult {
  readonly changes: number
  /**
   * `true` if an earlier try got no response. That try may have committed, so `changes` can be 0 although the write
   * succeeded.
   */
  readonly isInDoubt: boolean
}

interface Failure {
  /** `lost`: the statement may have run. `busy`: it did not, and can be retried. `final`: a retry would fail too. */
  readonly kind: 'lost' | 'busy' | 'final'
  readonly fault: JournalFault
  readonly message: string
}

/** The delays add up to between 1.3 and 2.5 seconds. */
const BACKOFF = { retries: 6, minTimeout: 20, randomize: true }

const SEE_REPAIR = 'Follow "Repair a journal" in billonce/docs/production/runbooks.md.'

/** Drivers share no error codes, but all quote SQLite's messages: https://sqlite.org/rescode.html */
const FAILURES: readonly (readonly [RegExp, Failure])[] = [
  [
    /SQLITE_BUSY|is locked/,
    { kind: 'busy', fault: 'timeout', message: 'Another connection has locked the database for too long. Call again.' },
  ],
  [
    IN_TRANSACTION,
    {
      kind: 'busy',
      fault: 'unavailable',
      message:
        "The journal's connection is inside a transaction, whose rollback would undo the write. Give the journal a file and a connection of its own, and open no transaction on it.",
    },
  ],
  [
    /SQLITE_FULL|disk is full|maximum DB size/,
    { kind: 'final', fault: 'full', message: 'The database is full. Free some space, but keep the journal.' },
  ],
  [
    /no such table/,
    {
      kind: 'final',
      fault: 'damaged',
      message: `A table of the journal is missing, and a restart can create an empty one. If it was renamed, move it back. ${SEE_REPAIR}`,
    },
  ],
  [
    /SQLITE_CORRUPT|is malformed|not a database/,
    { kind: 'final', fault: 'damaged', message: `The database is damaged. ${SEE_REPAIR}` },
  ],
  [
    /no such (column|index)|has no column/,
    {
      kind: 'final',
      fault: 'foreign',
      message: `The billonce_ tables lack a column or index of a journal. ${SEE_REPAIR}`,
    },
  ],
  [
    /SQLITE_READONLY|readonly database/,
    {
      kind: 'final',
      fault: 'unavailable',
      message: 'The database is read-only. Give the journal a connection that may write.',
    },
  ],
  [
    /SQLITE_TOOBIG|too big/,
    {
      kind: 'final',
      fault: 'unavailable',
      message: 'The entry is larger than the database allows for a row. Send a smaller body.',
    },
  ],
]
const LOST: Failure = { kind: 'lost', fault: 'unavailable', message: 'The database did not respond; see the cause.' }

export class Database {
  readonly #driver: SqlDriver

  constructor(driver: SqlDriver) {
    this.#driver = driver
  }

  async read(sql: string, values: SqlValue[] = []): Promise<readonly Row[]> {
    const { result } = await retry(() => this.#driver.all(sql, values), values)
    return Array.isArray(result) ? (result as Row[]) : throwBadResult('all() must return an array of rows')
  }

  /** Runs a write. The statement must be idempotent, because it is retried after a lost response. */
  async write(sql: string, values: SqlValue[] = []): Promise<WriteResult> {
    const { result: changes, isInDoubt } = await retry(() => this.#driver.run(sql, values), values)
    return Number.isInteger(changes) && changes >= 0
      ? { changes, isInDoubt }
      : throwBadResult('run() must return the number of changed rows')
  }
}

async function retry<T>(execute: () => Promise<T>, values: SqlValue[]): Promise<{ result: T; isInDoubt: boolean }> {
  let isInDoubt = false
  const result = await pRetry(async () => {
    try {
      return await execute()
    } catch (error) {
      if (error instanceof JournalUnavailableError) throw new AbortError(error)
      const cause = redactError(error, values)
      const { kind, fault, message } = FAILURES.find(([pattern]) => pattern.test(cause.message))?.[1] ?? LOST
      isInDoubt ||= kind === 'lost'
      const failure = new JournalUnavailableError(message, { fault, cause })
      throw kind === 'final' ? new AbortError(failure) : failure
    }
  }, BACKOFF)
  return { result, isInDoubt }
}

/**
 * Copies the messages of an error and its cause, with the statement's bound values replaced by `?`. Some drivers quote
 * those values, and they contain request bodies.
 */
function redactError(error: unknown, values: readonly SqlValue[]): Error {
  /** Shorter values are not redacted, because they would also match parts of ordinary words. */
  const MIN_LENGTH = 6
  const texts = values.map(String).filter(({ length }) => length >= MIN_LENGTH)
  // The SQLite plugins of Cordova and React Native reject with a plain `{ code, message }`.
  const parts = error instanceof Error ? [error, error.cause] : [(error as Partial<Error> | null)?.message ?? error]
  let message = parts.filter(Boolean).map(String).join(': ')
  for (const text of texts.sort((a, b) => b.length - a.length))
    message = message.replaceAll(text, '?').replaceAll(JSON.stringify(text), '?')
  return new Error(message)
}

function throwBadResult(rule: string): never {
  throw new JournalUnavailableError(`The SQL driver's ${rule}.`, { fault: 'unavailable' })
}
