/**
 * Ties a write to the transaction in which its call began. A call sends several statements on the caller's client, and
 * the caller may roll back between them, as when `Promise.all` rejects. The write would then commit by itself, or with
 * the connection's next transaction.
 *
 * So the first statement appends a random mark to a local setting, and the write requires that mark. PostgreSQL resets
 * the setting when the transaction ends, and on a rollback to an earlier savepoint, which a transaction ID would miss
 * (https://www.postgresql.org/docs/current/sql-set.html).
 */
import { JournalUnavailableError } from '../../../core/errors.ts'
import type { Query } from '../connection/pool.ts'

const MARK_LENGTH = 12
/** Later calls share the last mark, so that a long import does not slow down. It still identifies the transaction. */
const MAX_MARKS = 2000
const MARKS = "coalesce(current_setting('billonce.marks', true), '')"
/**
 * An SQL condition: the transaction began before this statement, so it outlasts it
 * (https://www.postgresql.org/docs/current/functions-datetime.html#FUNCTIONS-DATETIME-CURRENT). The times prove that
 * only in the simple query protocol, which pg and postgres.js use for a statement without parameters. In the extended
 * protocol each message has its own time, and the statement shows up as a cursor without a name.
 */
const IS_SURELY_OPEN = `transaction_timestamp() <> statement_timestamp()
  AND NOT EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE name = '')`

/** Stands for the mark of a write that needs none, because every string contains it. */
export const NO_MARK = ''
/** An SQL expression that adds the result of {@link createMark} in `$1`, and returns the mark to require. */
export const ADD_MARK: string = `right(${buildAppend('$1::text')}, ${MARK_LENGTH})`
/** An SQL condition: the transaction has the mark in `$1`. */
export const HAS_MARK: string = `strpos(${MARKS}, $1::text) > 0`

/** Builds an SQL expression that appends the value of `markSql`, and returns all marks. */
function buildAppend(markSql: string): string {
  return `set_config('billonce.marks', left(${MARKS} || ${markSql}, ${MAX_MARKS * MARK_LENGTH}), true)`
}

export function createMark(): string {
  return crypto.randomUUID().slice(-MARK_LENGTH)
}

/**
 * Marks the open transaction. The same statement finds out whether there is one, because a `ROLLBACK` could come before
 * a second, and pg has deprecated sending two at once.
 *
 * @returns the call's mark, and the transaction's first mark, which all its calls share. Both are {@link NO_MARK} if no
 *   transaction is open, because the setting then ends with the first statement
 */
export async function markTransaction(query: Query): Promise<{ mark: string; first: string }> {
  const columns = `right(marks, ${MARK_LENGTH}) AS mark, left(marks, ${MARK_LENGTH}) AS first`
  const append = buildAppend(`'${createMark()}'`)
  let [row] = await query(`SELECT ${columns}, ${IS_SURELY_OPEN} AS open FROM ${append} AS marks`)
  // With a coarse clock, as in PGlite, or the extended protocol, only a mark that has survived shows the transaction.
  if (String(row?.['open']) !== 'true') [row] = await query(`SELECT ${columns} FROM ${MARKS} AS marks`)
  return { mark: String(row?.['mark']), first: String(row?.['first']) }
}

/**
 * Call it after a write has stored nothing, to tell an ended transaction from a conflict.
 *
 * @throws {JournalUnavailableError} the transaction with this mark has ended
 */
export async function assertStillOpen(query: Query, mark: string): Promise<void> {
  if (mark === NO_MARK || (await query(`SELECT 1 AS found WHERE ${HAS_MARK}`, [mark])).length > 0) return
  throw new JournalUnavailableError(
    'The transaction ended while this call was running. Await every call before you commit.',
    { fault: 'unavailable' },
  )
}
