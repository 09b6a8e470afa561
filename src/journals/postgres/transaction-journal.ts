/** The journal bound to a caller's transaction. Its statements run unbatched on the caller's connection. */
import { raceTimeout } from '../../core/async.ts'
import { InvalidInputError } from '../../core/errors.ts'
import type { JournalStore } from '../../core/journal/store.ts'
import { getLeaseOwner, isLeaseOwnerGone } from './leases.ts'
import { POOL_WAIT_MS } from './database.ts'
import type { Database } from './database.ts'
import { selectConflicts, selectRowsById } from './batch-handlers.ts'
import { createStoreMethods } from './store-methods.ts'
import type { Executor } from './store-methods.ts'
import { buildMetaQuery, postgresJournalError, readFormat } from './sql/schema.ts'
import { NOW_MS, toChangeArrays, toColumnArrays } from './sql/statements.ts'
import type { Query, ResultRow } from './connection/pool.ts'
import { ADD_MARK, assertStillOpen, createMark, HAS_MARK, NO_MARK } from './transaction/transaction-mark.ts'
import { createTransactionQuery } from './transaction/transaction-query.ts'

/** A transaction that the journal began and ends itself, or a caller's, which may end at any moment. */
type Binding = { readonly client: 'ours' } | { readonly client: 'theirs'; readonly mark: string }

/**
 * Binds the journal to a transaction. Conflicts with stored entries never raise an SQL error, which would abort it.
 *
 * @throws {InvalidInputError} no transaction is open, or it is in a different database than the journal
 */
export async function createTransactionJournal(transaction: object, database: Database): Promise<JournalStore> {
  const query = createTransactionQuery(transaction)
  const mark = await joinTransaction(query, database)
  return bindJournal(query, database, { client: 'theirs', mark })
}

/**
 * Binds the journal to a transaction without validating it. The transaction must be open and in the journal's database,
 * as one that the journal began on its own pool always is.
 */
export function bindJournal(query: Query, database: Database, binding: Binding): JournalStore {
  const { names, clock } = database
  return {
    ...createStoreMethods(names, database.transactionStatements, createTransactionExecutor(query, database, binding)),
    durable: true,
    clock: { atMs: (localMs) => clock.atMs(localMs), look: async () => {} },
    // oxlint-disable-next-line typescript/require-await -- the contract's promise
    isGone: async (owner) => isLeaseOwnerGone(owner),
    close: async () => {},
    get owner() {
      return getLeaseOwner()
    },
  }
}

/** Checks the transaction, and returns its mark. Must not wait before its first statement: a `ROLLBACK` may follow. */
async function joinTransaction(query: Query, database: Database): Promise<string> {
  const { names, clock } = database
  const sentAtMs = Date.now()
  const [row] = await query(
    `SELECT ${ADD_MARK} AS mark, to_regclass('${names.meta}') IS NOT NULL AS there, ${NOW_MS}::text AS now_ms`,
    [createMark()],
  )
  const mark = String(row?.['mark'])
  clock.adjust(row?.['now_ms'], sentAtMs)

  if (String(row?.['there']) !== 'true') await database.openBesideTransaction(query)
  // Opening via the pool is the only way to learn which database the journal is in, and whether it is durable.
  else if (database.bornAtMs === undefined) await raceTimeout(database.open(), POOL_WAIT_MS)

  const meta = await query(`SELECT *, ${HAS_MARK} AS marked FROM (${buildMetaQuery(names)}) meta`, [mark])
  if (meta.length === 0) {
    throw postgresJournalError(
      'The tables of the journal were created after this transaction took its snapshot. Roll it back and run it again.',
      'unavailable',
    )
  }
  // Without BEGIN, the mark has ended with its statement.
  if (String(meta[0]?.['marked']) !== 'true') throw createNoTransactionError()

  const bornAtMs = readFormat(meta, names)
  if (bornAtMs !== (database.bornAtMs ?? bornAtMs))
    throw new InvalidInputError(
      'transaction',
      'The transaction is in another database than the journal. Use a client of the same database.',
    )
  return mark
}

function createNoTransactionError(): InvalidInputError {
  return new InvalidInputError(
    'transaction',
    "No transaction is open on this client. Run BEGIN on it first, await this call before the transaction ends, and pass the client, not the pool. With an ORM, wrap the transaction that its callback gets, not the ORM's root object.",
  )
}

function createTransactionExecutor(query: Query, { transactionStatements: sql }: Database, binding: Binding): Executor {
  const selectRows = async (text: string, id: string): Promise<readonly ResultRow[]> =>
    (await selectRowsById(query, text, [id])).get(id) ?? []

  const mark = binding.client === 'ours' ? NO_MARK : binding.mark
  const write = async (text: string, keyId: string, values: readonly unknown[]): Promise<boolean> => {
    const [written] = await query(text, [mark, ...values])
    if (written?.['keys'] === keyId) return true
    await assertStillOpen(query, mark)
    return false
  }

  return {
    async insert({ row, seen }) {
      if (await write(sql.insert, row.key_id, [...toColumnArrays([row]), [seen]])) return null
      return (await selectConflicts(query, sql, [row])).get(row.key_id) ?? []
    },
    async replace(row) {
      if (binding.client === 'ours')
        return (await query(sql.replaceOne, [mark, ...toChangeArrays([row]).flat()])).length > 0
      // A wrapper for Knex turns each `$n` into `?`, so it needs a statement that uses each parameter once, in order.
      return await write(sql.replace, row.key_id, toChangeArrays([row]))
    },
    remove: () =>
      Promise.reject(
        new InvalidInputError(
          'transaction',
          'Entries cannot be removed inside your own transaction. Use the journal outside it.',
        ),
      ),
    get: (id) => selectRows(sql.get, id),
    history: (id) => selectRows(sql.history, id),
    knowsSince: (id) => selectRows(sql.knowsSince, id),
    runQueries: (run) => run(query),
  }
}
