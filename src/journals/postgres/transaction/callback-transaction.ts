/**
 * Limits the transactions that we open for a user's callback, at both ends of the connection. After a failover, or if a
 * machine vanishes, neither end gets an error. We would wait forever, and PostgreSQL would keep the order's lock until
 * TCP's keepalive fails, after more than two hours.
 */
import type { JournalStore } from '../../../core/journal/store.ts'
import { runOrmTransaction } from './orm-transaction.ts'
import type { OrmAdapter, OrmWork } from './orm-transaction.ts'
import { createTransactionQuery } from './transaction-query.ts'

/** Our limit without an ORM: the callback's minute, and the journal's usual 30 seconds to connect, begin and commit. */
export const MAX_CALLBACK_TRANSACTION_MS = 90_000

/**
 * The server's limit. It is longer than the callback's minute, so it ends only a transaction that we could not end
 * ourselves. It lasts only for the transaction, and keeps a timeout that the user has configured. Statements need it
 * too: PostgreSQL does not notice a closed connection while one waits for a lock, so each retry would add a session.
 * https://www.postgresql.org/docs/current/runtime-config-client.html#GUC-IDLE-IN-TRANSACTION-SESSION-TIMEOUT
 */
export const SET_SERVER_LIMITS = `SELECT set_config(name, '70s', true)
  FROM unnest(ARRAY['idle_in_transaction_session_timeout', 'statement_timeout']) name WHERE current_setting(name) = '0'`

/**
 * `journal.transaction()` is public and has no limit. So a callback's function carries this mark, which passes through a
 * user's wrapper, and which a journal from another copy of the package recognizes too.
 */
const IS_CALLBACK = Symbol.for('billonce.callback-transaction')

type JournalWork = (client: object, within: JournalStore) => Promise<boolean>

/** Asks `postgresJournal` to limit the transaction of `work`. Other journals ignore the mark. */
export function markAsCallback(work: JournalWork): JournalWork {
  return Object.assign(work, { [IS_CALLBACK]: true })
}

export function isMarkedAsCallback(work: object): boolean {
  return IS_CALLBACK in work
}

/** Adds the server's limit to {@link runOrmTransaction}, which already has ours. */
export function runOrmCallback<T>(adapter: OrmAdapter<unknown>, work: OrmWork<T>): Promise<T> {
  return runOrmTransaction(adapter, async (transaction, client, assertInTime) => {
    await createTransactionQuery(client)(SET_SERVER_LIMITS)
    assertInTime()

    return await work(transaction, client, assertInTime)
  })
}
