/**
 * Ties a write to the transaction in which its call began. A call sends several statements on the caller's client, and
 * the caller may roll back between them, as when `Promise.all` rejects. The write would then commit by itself, or with
 * the connection's next transaction.
 *
 * So the first statement appends a random mark to a local setting, and the write requires that mark. PostgreSQL resets
 * the setting when the transaction ends, and on a rollback to an earlier savepoint, which a transaction ID would miss
 * (https://www.postgresql.org/docs/current/sql-set.html).
 */
import { JournalUnavailableError } from '../../core/errors.ts'
import type { Query } from './pool.ts'

const MARK_LENGTH = 12
/** Later calls share the last mark, so that a long import does not slow down. It still identifies the transaction. */
const MAX_MARKS = 2000
const MARKS = "coalesce(current_setting('billonce.marks', true), '')"

/** Stands for the mark of a write that needs none, because every string contains it. */
export const NO_MARK = ''
/** An SQL expression that adds the result of {@link createMark} in `$1`, and returns the mark to require. */
export const ADD_MARK: string = `right(set_config('billonce.marks', left(${MARKS} || $1::text, ${MAX_MARKS * MARK_LENGTH}), true), ${MARK_LENGTH})`
/** An SQL condition: the transaction has the mark in `$1`. */
export const HAS_MARK: string = `strpos(${MARKS}, $1::text) > 0`

export function createMark(): string {
  return crypto.randomUUID().slice(-MARK_LENGTH)
}

/**
 * Marks the open transaction. Both statements are queued at once, so that no `ROLLBACK` can come between them.
 *
 * @returns the call's mark, and the transaction's first mark, which all its calls share. Both are {@link NO_MARK} if no
 *   transaction is open, because the setting then ends with the first statement
 */
export async function markTransaction(query: Query): Promise<{ mark: string; first: string }> {
  const [, [row]] = await Promise.all([
    query(`SELECT ${ADD_MARK} AS mark`, [createMark()]),
    query(`SELECT right(${MARKS}, ${MARK_LENGTH}) AS mark, left(${MARKS}, ${MARK_LENGTH}) AS first`),
  ])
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
