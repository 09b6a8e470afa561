/** The ledger's tables, and the statements that every call runs on them. Each statement serves many accounts at once. */
import { buildProceduresDdl } from '../../journals/postgres/sql/procedures.ts'
import type { Procedure } from '../../journals/postgres/sql/procedures.ts'
import { buildMigrationScript, qualifyName, readTableNames } from '../../journals/postgres/sql/schema.ts'
import type { Migration, PostgresJournalLocation, TableNames } from '../../journals/postgres/sql/schema.ts'
import { NOW_MS, SETUP_CONDITION } from '../../journals/postgres/sql/statements.ts'
import { HAS_MARK } from '../../journals/postgres/transaction/transaction-mark.ts'

/** Each statement takes its rows as JSON, and returns JSON in the column `result`. */
export interface LedgerStatements {
  /** Takes pairs of account and key. Returns the time, and the state of each. */
  readonly read: string
  /** Takes the lock timeout, accounts, operations and entries. Returns the accounts whose changes were stored. */
  readonly write: string
  /** Like `write`, but takes the transaction's mark first, and leaves the caller's settings as they are. */
  readonly writeInTransaction: string
}

const TABLES = ['credit_accounts', 'credit_operations', 'credit_entries']

/**
 * Returns the SQL that creates the ledger's tables and two procedures that speed up its calls, for your own migration
 * tool. Run it in one transaction. It is idempotent and safe to run concurrently. If you do not run it, the first call
 * creates them.
 *
 * The procedures are `billonce_credit_read` and `billonce_credit_write`. They keep the migration's `search_path`, like
 * those of `postgresJournalSql`.
 *
 * @throws {InvalidInputError} the schema or prefix is invalid
 */
export function creditsSql(location: PostgresJournalLocation = {}): string {
  const names = readTableNames(location)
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
  return {
    ...names,
    subject: 'ledger',
    dataTables: TABLES.map((table) => names.prefix + table),
    ddl,
    proceduresDdl: buildProceduresDdl(defineLedgerProcedures(names)),
  }
}

export function buildLedgerStatements(names: TableNames): LedgerStatements {
  const [accounts, operations, entries] = TABLES.map((table) => qualifyName(names, table))

  // The empty key stands for the account's own row.
  const read = `SELECT json_build_array(floor(${NOW_MS})::int8, ARRAY(SELECT CASE pair ->> 1
        WHEN '' THEN (SELECT json_build_array(version, state) FROM ${accounts} WHERE account = pair ->> 0)
        ELSE (SELECT state FROM ${operations} WHERE account = pair ->> 0 AND key = pair ->> 1) END
      FROM jsonb_array_elements($1::text::jsonb) WITH ORDINALITY AS wanted(pair, nr) ORDER BY nr))::text AS result`

  // If the version differs, ON CONFLICT still locks the row. So in a caller's transaction the second try succeeds.
  // The parameters appear in their order, because an adapter for Knex replaces each with `?`.
  const buildWrite = (condition: string): string => `WITH won AS (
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
      ) SELECT to_json(ARRAY(SELECT account FROM won))::text AS result`

  return { read, write: buildWrite(SETUP_CONDITION), writeInTransaction: buildWrite(HAS_MARK) }
}

/** If a statement changes, give its procedure a new name: the previous release may still be calling the old one. */
export function defineLedgerProcedures(names: TableNames): readonly Procedure[] {
  const { read, write } = buildLedgerStatements(names)
  // The argument is ignored. It keeps a query cache from answering the call, as `preventCaching` does.
  const output = { name: 'result', type: 'text', argument: 'now()' }
  return [
    { statement: read, name: qualifyName(names, 'credit_read'), output },
    { statement: write, name: qualifyName(names, 'credit_write'), output },
  ]
}
