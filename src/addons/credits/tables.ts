/** Reads and writes the ledger's tables. */
import { JournalUnavailableError } from '../../core/errors.ts'
import { classifyDriverError } from '../../journals/postgres/connection/errors.ts'
import type { Query } from '../../journals/postgres/connection/pool.ts'
import type { BatchHandler } from '../../journals/postgres/connection/query-scheduler.ts'
import { inspectProcedures, runPreferringProcedure } from '../../journals/postgres/sql/procedures.ts'
import { qualifyName } from '../../journals/postgres/sql/schema.ts'
import type { TableNames } from '../../journals/postgres/sql/schema.ts'
import type { CreditEntry } from './results.ts'
import type { Change } from './rules.ts'
import { buildLedgerStatements, defineLedgerProcedures } from './schema.ts'
import type { LedgerStatements } from './schema.ts'
import { EMPTY_ACCOUNT } from './state.ts'
import type { Account, Operation, State } from './state.ts'

/** A state as one statement saw it, with the account's version and the database's time. */
export interface Snapshot extends State {
  readonly format: number
  readonly version: number
  readonly nowMs: number
}

export interface Read {
  readonly account: string
  readonly keys: readonly string[]
}

/** A change that is stored only if the account still has the version before `version`. */
export interface Write {
  readonly account: string
  readonly version: number
  readonly change: Change
  /** Stored with each entry, so that the writer can recognize its own write after a lost response. */
  readonly id: string
  /** Whether a statement with this write was sent, and may have been committed. Set by {@link Tables.write}. */
  isInDoubt: boolean
}

/** The format of an account's and its operations' JSON. An account with a higher one is rejected. */
export const FORMAT = 1

type AccountRow = readonly [version: number, state: Account & { readonly format: number }]

export class Tables {
  readonly #names: TableNames
  readonly #entries: string
  readonly #sql: LedgerStatements
  #calls = new Map<string, string>()

  readonly reads: BatchHandler<Read, Snapshot> = {
    kind: 'read',
    isRead: true,
    getRowIds: () => [],
    sizeOf: ({ keys }) => keys.length * 100,
    run: (query, jobs) =>
      this.read(
        this.#preferProcedures(query),
        jobs.map(({ input }) => input),
      ),
  }

  readonly writes: BatchHandler<Write, boolean> = {
    kind: 'write',
    isRead: false,
    getRowIds: ({ account }) => [account],
    sizeOf: ({ change }) => (change.entries.length + change.account.lots.length + change.account.holds.length) * 200,
    run: (query, jobs, lockMs) =>
      this.write(
        this.#preferProcedures(query),
        jobs.map(({ input }) => input),
        { lockMs },
      ),
  }

  constructor(names: TableNames) {
    this.#names = names
    this.#entries = qualifyName(names, 'credit_entries')
    this.#sql = buildLedgerStatements(names)
  }

  /** Makes `reads` and `writes` use the stored procedures, and returns what a migration would add or repair. */
  async loadProcedures(query: Query): Promise<{ isComplete: boolean; unrestorable: readonly string[] }> {
    const procedures = defineLedgerProcedures(this.#names)
    const { calls, unrestorable } = await inspectProcedures(query, this.#entries, procedures)
    this.#calls = calls
    return { isComplete: calls.size === procedures.length, unrestorable }
  }

  /** Whether this session may create procedures, and owns the tables, without which no ledger would trust them. */
  async mayCreateProcedures(query: Query): Promise<boolean> {
    const found = await query(`SELECT 1 AS found FROM pg_catalog.pg_class
      WHERE oid = to_regclass('${this.#entries}') AND pg_get_userbyid(relowner) = current_user
        AND has_schema_privilege(relnamespace, 'CREATE') AND current_setting('transaction_read_only') = 'off'`)
    return found.length > 0
  }

  #preferProcedures(query: Query): Query {
    return (text, values) => runPreferringProcedure(query, this.#calls, text, values)
  }

  /** Reads the catalog as a table, because `to_regclass` would make the session cache that the schema is missing. */
  async exist(query: Query): Promise<boolean> {
    const { schema, prefix } = this.#names
    const found = await query(`SELECT 1 AS found FROM pg_catalog.pg_tables
      WHERE schemaname = '${schema}' AND tablename = '${prefix}credit_entries'`)
    return found.length > 0
  }

  async read(query: Query, reads: readonly Read[]): Promise<Snapshot[]> {
    const wanted = reads.flatMap(({ account, keys }) => ['', ...keys].map((key) => [account, key]))
    const [row] = await query(this.#sql.read, [JSON.stringify(wanted)])
    const [nowMs, states] = JSON.parse(String(row?.['result'])) as [number, unknown[]]
    let index = 0
    return reads.map(({ keys }) => ({
      nowMs,
      ...parseAccount(states[index++] as AccountRow | null),
      operations: new Map(keys.map((key) => [key, (states[index++] as Operation | null) ?? undefined])),
    }))
  }

  /**
   * @param guard the lock timeout on the pool, or the mark of a caller's transaction
   * @returns for each write, whether it is stored, by this statement or by an earlier one whose response was lost
   */
  async write(
    query: Query,
    writes: readonly Write[],
    guard: { lockMs: number } | { mark: string },
  ): Promise<boolean[]> {
    // Sorted, so that two statements lock their accounts in the same order.
    const sorted = writes.toSorted((one, other) => (one.account < other.account ? -1 : 1))
    const values = [
      sorted.map(({ account, version, change }) => ({
        account,
        version,
        state: { format: FORMAT, ...change.account },
      })),
      sorted.flatMap(({ account, change }) => [...change.changed].map(([key, state]) => ({ account, key, state }))),
      sorted.flatMap(({ account, change, id }) => change.entries.map((entry) => ({ account, writeId: id, ...entry }))),
    ].map((rows) => JSON.stringify(rows))

    const resent = new Set(writes.filter(({ isInDoubt }) => isInDoubt))
    for (const write of writes) write.isInDoubt = true

    const sending =
      'mark' in guard
        ? query(this.#sql.writeInTransaction, [guard.mark, ...values])
        : query(this.#sql.write, [String(guard.lockMs), ...values])
    const [row] = await sending.catch((error: unknown) => {
      // In a caller's transaction, the driver's error arrives wrapped.
      const { kind, isNotExecuted } = classifyDriverError(
        error instanceof JournalUnavailableError ? error.cause : error,
      )
      if (kind === 'busy' || kind === 'other' || isNotExecuted)
        for (const write of writes) write.isInDoubt = resent.has(write)
      throw error
    })

    const won = new Set(JSON.parse(String(row?.['result'])) as string[])
    const results: boolean[] = []
    // The version has moved on, so an earlier statement that is still under way can no longer store the write.
    for (const write of writes)
      results.push(won.has(write.account) || (resent.has(write) && (await this.#isStored(query, write))))
    return results
  }

  /** A write without entries holds only reports, and may be applied twice. */
  async #isStored(query: Query, { account, change, id }: Write): Promise<boolean> {
    const sql = `SELECT 1 AS found FROM ${this.#entries} WHERE account = $1 AND id = $2 AND write_id = $3`
    return (await query(sql, [account, change.entries[0]?.id ?? 0, id])).length > 0
  }

  async listAccountNames(query: Query, after: string, limit: number): Promise<string[]> {
    const accounts = qualifyName(this.#names, 'credit_accounts')
    const rows = await query(`SELECT account FROM ${accounts} WHERE account > $1 ORDER BY account LIMIT $2`, [
      after,
      limit,
    ])
    return rows.map((row) => String(row['account']))
  }

  async searchFirstHolds(query: Query, account: string, operationIds: readonly string[]): Promise<Map<string, number>> {
    const rows = await query(
      `SELECT operation_id, min(id)::text AS id FROM ${this.#entries}
      WHERE account = $1 AND kind = 'hold' AND operation_id = ANY ($2::text[]) GROUP BY operation_id`,
      [account, operationIds],
    )
    return new Map(rows.map((row) => [String(row['operation_id']), Number(row['id'])]))
  }

  /** The entries from `firstId` to `lastId`, newest first. */
  async listEntries(query: Query, account: string, firstId: number, lastId: number): Promise<CreditEntry[]> {
    const rows = await query(
      `SELECT id::text, kind, amount::text, balance::text, operation_id, description,
        round(date_part('epoch', at) * 1000)::int8::text AS at_ms
      FROM ${this.#entries} stored WHERE account = $1 AND id BETWEEN $2 AND $3 ORDER BY stored.id DESC`,
      [account, firstId, lastId],
    )
    return rows.map((row) => ({
      id: Number(row['id']),
      kind: row['kind'] as CreditEntry['kind'],
      amount: Number(row['amount']),
      balance: Number(row['balance']),
      operationId: String(row['operation_id']),
      description: (row['description'] as string | null) ?? undefined,
      at: new Date(Number(row['at_ms'])),
    }))
  }
}

function parseAccount(row: AccountRow | null): Pick<Snapshot, 'account' | 'format' | 'version'> {
  if (row === null) return { account: EMPTY_ACCOUNT, format: FORMAT, version: 0 }
  const [version, { format, ...account }] = row
  return { account, format, version }
}
