/** The journal bound to a caller's transaction. Its statements run unbatched on the caller's connection. */
import { raceTimeout } from '../../core/async.ts'
import { InvalidInputError } from '../../core/errors.ts'
import type { JournalStore } from '../../core/journal/store.ts'
import { getLeaseOwner, isLeaseOwnerGone } from './leases.ts'
import { POOL_WAIT_MS } from './database.ts'
import type { Database } from './database.ts'
import { selectConflicts, selectRowsById } from './batch-handlers.ts'
import { ormClients } from './orm-transaction.ts'
import { createStoreMethods } from './store-methods.ts'
import type { Executor } from './store-methods.ts'
import { buildMetaQuery, postgresJournalError, readFormat } from './schema.ts'
import { NOW_MS, toChangeArrays, toColumnArrays } from './statements.ts'
import type { Query, ResultRow } from './pool.ts'
import { createTransactionQuery } from './transaction-query.ts'

/** Selects the transaction's start time. Two statements return the same value if they share a transaction. */
const BEGAN_AT = 'transaction_timestamp()::text AS began_at'

/**
 * Binds the journal to a transaction. Conflicts with stored entries never raise an SQL error, which would abort it.
 *
 * @throws {InvalidInputError} no transaction is open, or it is in a different database than the journal
 */
export async function createTransactionJournal(transaction: object, database: Database): Promise<JournalStore> {
  const query = createTransactionQuery(transaction)
  await assertUsable(query, database)
  if (ormClients.has(transaction)) database.warnIfSchemaIsDefault()
  return bindJournal(query, database, 'theirs')
}

/**
 * Binds the journal to a transaction without validating it. The transaction must be open and in the journal's database,
 * as one that the journal began on its own pool always is.
 */
export function bindJournal(query: Query, database: Database, client: 'ours' | 'theirs'): JournalStore {
  const { names, clock } = database
  return {
    ...createStoreMethods(names, database.transactionStatements, createTransactionExecutor(query, database, client)),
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

async function assertUsable(query: Query, database: Database): Promise<void> {
  const { names, clock } = database
  const sentAtMs = Date.now()
  // Check that the caller ran BEGIN. Without it, a statement sent with the simple query protocol is its own
  // transaction, so the two timestamps are equal.
  const [row] = await query(
    `SELECT transaction_timestamp() = statement_timestamp() AS alone, ${BEGAN_AT},
      to_regclass('${names.meta}') IS NOT NULL AS there, ${NOW_MS}::text AS now_ms`,
  )
  if (String(row?.['alone']) === 'true') throw createNoTransactionError()
  clock.adjust(row?.['now_ms'], sentAtMs)
  if (String(row?.['there']) !== 'true') await database.openBesideTransaction()
  // Opening via the pool is the only way to learn which database the journal is in, and whether it is durable.
  else if (database.bornAtMs === undefined) await raceTimeout(database.open(), POOL_WAIT_MS)
  const meta = await query(`SELECT *, ${BEGAN_AT} FROM (${buildMetaQuery(names)}) meta`)
  if (meta.length === 0) {
    throw postgresJournalError(
      'The tables of the journal were created after this transaction took its snapshot. Roll it back and run it again.',
      'unavailable',
    )
  }
  // If an ORM prepares every statement, the timestamp check above passes even without BEGIN. So also check that both
  // queries ran in the same transaction.
  if (meta[0]?.['began_at'] !== row?.['began_at']) throw createNoTransactionError()
  const bornAtMs = readFormat(meta, names)
  if (bornAtMs !== (database.bornAtMs ?? bornAtMs))
    throw new InvalidInputError(
      'transaction',
      'The transaction is in another database than the journal. Use a client of the same database.',
    )
}

function createNoTransactionError(): InvalidInputError {
  return new InvalidInputError(
    'transaction',
    "No transaction is open on this client. Run BEGIN on it first, and pass the client, not the pool. With an ORM, wrap the transaction that its callback gets, not the ORM's root object.",
  )
}

function createTransactionExecutor(
  query: Query,
  { transactionStatements: sql }: Database,
  client: 'ours' | 'theirs',
): Executor {
  const selectRows = async (text: string, id: string): Promise<readonly ResultRow[]> =>
    (await selectRowsById(query, text, [id])).get(id) ?? []
  return {
    async insert({ row, seen }) {
      const [written] = await query(sql.insert, [...toColumnArrays([row]), [seen]])
      if (written?.['keys'] === row.key_id) return null
      return (await selectConflicts(query, sql, [row])).get(row.key_id) ?? []
    },
    async replace(row) {
      if (client === 'ours') return (await query(sql.replaceOne, toChangeArrays([row]).flat())).length > 0
      // A wrapper for Knex turns each `$n` into `?`, so it needs a statement that uses each parameter once, in order.
      const [written] = await query(sql.replace, toChangeArrays([row]))
      return written?.['keys'] === row.key_id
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
    ask: (run) => run(query),
  }
}
