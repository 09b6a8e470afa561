/** The ledger's tables, and the statements that read and write them. Each statement serves many accounts at once. */
import { JournalUnavailableError } from '../../core/errors.ts'
import { classifyDriverError } from '../postgres/errors.ts'
import type { Query } from '../postgres/pool.ts'
import type { BatchHandler } from '../postgres/query-scheduler.ts'
import { buildMigrationScript, qualifyName, readTableNames } from '../postgres/schema.ts'
import type { Migration, PostgresJournalPlace, TableNames } from '../postgres/schema.ts'
import { NOW_MS, SETUP_CONDITION } from '../postgres/statements.ts'
import type { CreditEntry } from './results.ts'
import type { Change } from './rules.ts'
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
const TABLES = ['credit_accounts', 'credit_operations', 'credit_entries']

/**
 * Returns the SQL that creates the ledger's tables, for your own migration tool. Run it in one transaction. It is
 * idempotent and safe to run concurrently. If you do not run it, the first call creates the tables.
 *
 * @throws {InvalidInputError} the schema or prefix is invalid
 */
export function creditsSql(place: PostgresJournalPlace = {}): string {
  const names = readTableNames(place)
  return `${buildMigrationScript(names, buildLedgerMigration(names)).trim().replaceAll(/^ {4}/gm, '')}\n`
}

/** The collation is "C", because an index with a locale's collation breaks when an OS update changes the sort order. */
export function buildLedgerMigration(names: TableNames): Migration {
  const [accounts, operations, entries] = TABLES.map((table) => qualifyName(names, table))
  const ddl = `
    CREATE TABLE IF NOT EXISTS ${accounts} (
      account text COLLATE "C" PRIMARY KEY,
      version bigint NOT NULL,
      state json NOT NULL
    ) WITH (fillfactor = 70);
    CREATE TABLE IF NOT EXISTS ${operations} (
      account text COLLATE "C" NOT NULL,
      key text COLLATE "C" NOT NULL,
      state json NOT NULL,
      PRIMARY KEY (account, key)
    );
    CREATE TABLE IF NOT EXISTS ${entries} (
      account text COLLATE "C" NOT NULL,
      id bigint NOT NULL,
      kind text NOT NULL,
      amount bigint NOT NULL,
      balance bigint NOT NULL,
      operation_id text COLLATE "C" NOT NULL,
      description text,
      at timestamptz NOT NULL,
      write_id uuid NOT NULL,
      PRIMARY KEY (account, id)
    );`
  return { ...names, subject: 'ledger', dataTables: TABLES.map((table) => names.prefix + table), ddl }
}

export class Tables {
  readonly #names: TableNames
  readonly #entries: string
  readonly #readSql: string
  readonly #buildWriteSql: (condition: string) => string

  readonly reads: BatchHandler<Read, Snapshot> = {
    kind: 'read',
    isRead: true,
    marksOf: () => [],
    sizeOf: ({ keys }) => keys.length * 100,
    run: (query, asks) =>
      this.read(
        query,
        asks.map(({ ask }) => ask),
      ),
  }

  readonly writes: BatchHandler<Write, boolean> = {
    kind: 'write',
    isRead: false,
    marksOf: ({ account }) => [account],
    sizeOf: ({ change }) => (change.entries.length + change.account.lots.length + change.account.holds.length) * 200,
    run: (query, asks, lockMs) =>
      this.write(
        query,
        asks.map(({ ask }) => ask),
        lockMs,
      ),
  }

  constructor(names: TableNames) {
    const [accounts, operations, entries] = TABLES.map((table) => qualifyName(names, table))
    this.#names = names
    this.#entries = String(entries)
    // The empty key stands for the account's own row.
    this.#readSql = `SELECT floor(${NOW_MS})::int8::text AS now, CASE key
        WHEN '' THEN (SELECT version || ' ' || state::text FROM ${accounts} WHERE account = wanted.account)
        ELSE (SELECT state::text FROM ${operations} WHERE account = wanted.account AND key = wanted.key) END AS state
      FROM unnest($1::text[], $2::text[]) WITH ORDINALITY AS wanted(account, key, nr) ORDER BY nr`
    // If the version differs, ON CONFLICT still locks the row. So in a caller's transaction the second try succeeds.
    // The parameters appear in their order, because an adapter for Knex replaces each with `?`.
    this.#buildWriteSql = (condition) => `WITH won AS (
        INSERT INTO ${accounts} AS stored (account, version, state)
        SELECT given.* FROM (SELECT WHERE ${condition}) AS ready,
          json_to_recordset($2::text::json) AS given(account text, version int8, state json)
        ON CONFLICT (account) DO UPDATE SET version = excluded.version, state = excluded.state
        WHERE stored.version = excluded.version - 1 RETURNING account
      ), operations AS (
        INSERT INTO ${operations} (account, key, state)
        SELECT * FROM json_to_recordset($3::text::json) AS given(account text, key text, state json)
        WHERE account = ANY (ARRAY(SELECT account FROM won))
        ON CONFLICT (account, key) DO UPDATE SET state = excluded.state
      ), entries AS (
        INSERT INTO ${entries} (account, id, kind, amount, balance, operation_id, description, at, write_id)
        SELECT * FROM json_to_recordset($4::text::json) AS given(account text, id int8, kind text, amount int8,
          balance int8, "operationId" text, description text, at timestamptz, "writeId" uuid)
        WHERE account = ANY (ARRAY(SELECT account FROM won))
      ) SELECT account FROM won`
  }

  /** Reads the catalog as a table, because `to_regclass` would make the session cache that the schema is missing. */
  async exist(query: Query): Promise<boolean> {
    const { schema, prefix } = this.#names
    const found = await query(`SELECT 1 AS found FROM pg_catalog.pg_tables
      WHERE schemaname = '${schema}' AND tablename = '${prefix}credit_entries'`)
    return found.length > 0
  }

  async read(query: Query, reads: readonly Read[]): Promise<Snapshot[]> {
    const wanted = reads.flatMap(({ account, keys }) => ['', ...keys].map((key) => ({ account, key })))
    const rows = await query(this.#readSql, [wanted.map(({ account }) => account), wanted.map(({ key }) => key)])
    let index = 0
    const nextState = (): string | undefined => (rows[index++]?.['state'] as string | null) ?? undefined
    return reads.map(({ keys }) => ({
      nowMs: Number(rows[0]?.['now']),
      ...parseAccount(nextState()),
      operations: new Map(
        keys.map((key) => [key, (JSON.parse(nextState() ?? 'null') as Operation | null) ?? undefined]),
      ),
    }))
  }

  /**
   * @param lockMs omit it in a caller's transaction, whose settings must stay as they are
   * @returns for each write, whether it is stored, by this statement or by an earlier one whose response was lost
   */
  async write(query: Query, writes: readonly Write[], lockMs?: number): Promise<boolean[]> {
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
    // $1 is the lock timeout. PostgreSQL rejects an unused parameter, so without a timeout it is compared instead.
    const sending =
      lockMs === undefined
        ? query(this.#buildWriteSql(`$1::text = ''`), ['', ...values])
        : query(this.#buildWriteSql(SETUP_CONDITION), [String(lockMs), ...values])
    const rows = await sending.catch((error: unknown) => {
      // In a caller's transaction, the driver's error arrives wrapped.
      const { kind, isRefusal } = classifyDriverError(error instanceof JournalUnavailableError ? error.cause : error)
      if (kind === 'busy' || kind === 'other' || isRefusal)
        for (const write of writes) write.isInDoubt = resent.has(write)
      throw error
    })
    const won = new Set(rows.map((row) => row['account']))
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

/** @param text the version, a space, and the JSON */
function parseAccount(text: string | undefined): Pick<Snapshot, 'account' | 'format' | 'version'> {
  if (text === undefined) return { account: EMPTY_ACCOUNT, format: FORMAT, version: 0 }
  const { format, ...account } = JSON.parse(text.slice(text.indexOf(' '))) as Account & { format: number }
  return { account, format, version: Number.parseInt(text, 10) }
}
