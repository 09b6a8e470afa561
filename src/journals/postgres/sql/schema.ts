/** The PostgreSQL tables: their names, the migration that creates them, and the checks on first use. */
import { assertKnownOptions } from '../../../core/util/option-readers.ts'
import { InvalidInputError, JournalUnavailableError } from '../../../core/errors.ts'
import { buildFlaggedConditions } from '../../flagged.ts'
import type { FlaggedConditions } from '../../flagged.ts'
import { classifyDriverError, UNLESS_TABLES_EXISTED } from '../connection/errors.ts'
import type { PostgresPool, Query, ResultRow } from '../connection/pool.ts'
import { buildElsewhereCheck, listCreationWarnings, TABLES_ELSEWHERE, warnOnce } from './schema-checks.ts'
import type { TableSet } from './schema-checks.ts'

export interface PostgresJournalLocation {
  /**
   * The schema, which is created if it does not exist. Up to 63 letters, digits and `_`. Avoid `public`, where Supabase
   * lets a site's visitors read and write new tables, and the migrations of Drizzle and Prisma drop them. Before you
   * change it, move existing tables with `billonce move-tables`.
   * @default `billonce`
   */
  readonly schema?: string | undefined
  /** The prefix of the table names. Up to 32 letters, digits and `_`. @default `billonce_` */
  readonly prefix?: string | undefined
}

/** `entries` and `meta` are quoted and schema-qualified, ready for use in statements. */
export interface TableNames {
  readonly entries: string
  readonly meta: string
  readonly schema: string
  readonly prefix: string
}

/** What creates the tables of the journal, the inbox or the credit ledger. */
export interface Migration extends TableSet {
  /** The statements that create the tables. */
  readonly ddl: string
  /** The statements that create the optional procedures. */
  readonly proceduresDdl?: string | undefined
}

/** The format version of the tables. Tables with a higher version are rejected. */
const TABLE_FORMAT = 1
/** PostgreSQL 12, because the statements use `MATERIALIZED`. */
const MIN_SERVER_VERSION = 120_000

/** @throws {InvalidInputError} a name is too long, or has characters that are unsafe to interpolate into SQL */
export function readTableNames(location: PostgresJournalLocation, otherOptions: readonly string[] = []): TableNames {
  assertKnownOptions(location, ['schema', 'prefix', ...otherOptions], '')
  const { schema = 'billonce', prefix = 'billonce_' } = location
  assertIdentifier(schema, 'schema', 63)
  // PostgreSQL truncates identifiers to 63 characters, so a longer prefix could give two indexes the same name.
  assertIdentifier(prefix, 'prefix', 32)
  return {
    entries: `"${schema}"."${prefix}entries"`,
    meta: `"${schema}"."${prefix}meta"`,
    schema,
    prefix,
  }
}

/** A table's or an index's name, quoted and schema-qualified. */
export function qualifyName({ schema, prefix }: TableNames, name: string): string {
  return `"${schema}"."${prefix}${name}"`
}

function assertIdentifier(value: unknown, field: string, maxLength: number): void {
  if (typeof value !== 'string' || !/^[A-Za-z_][A-Za-z0-9_]*$/.test(value) || value.length > maxLength) {
    throw new InvalidInputError(
      field,
      `${field} must have only letters, digits and _, not begin with a digit, and have at most ${maxLength} characters.`,
    )
  }
}

/** The conditions of the partial indexes. To use an index, a query must include its condition. */
export const IS_DELIVERABLE = "state IN ('pending', 'sending')"
export const IS_WAITING = "state IN ('accepted', 'unknown')"
export const IS_PRUNABLE = 'prunable_from_ms IS NOT NULL'
export const IS_SETTLED = "state IN ('succeeded', 'rejected', 'canceled')"
const IS_OPEN = "state IN ('pending', 'sending', 'accepted', 'unknown')"
export const FLAGGED: FlaggedConditions = buildFlaggedConditions('strpos', 'floor(prunable_from_ms)::int8::text')
/**
 * The condition is wrapped in `CASE … END = 1` so that the planner uses the index. It has no statistics for its parts,
 * so it would expect most rows to match and scan the table. For an equality, it expects only one row in 200.
 */
export const IS_FLAGGED: string = `(CASE WHEN ${FLAGGED.isFlagged} THEN 1 END = 1)`
export const IS_UNHANDLED: string = `(CASE WHEN ${FLAGGED.isUnhandled} THEN 1 END = 1)`

/** How many leading characters of an operation ID, scope or key are indexed, because a B-tree limits the length. */
export const INDEXED_OPERATION_LENGTH = 100
export const INDEXED_SCOPE_LENGTH = 100
export const INDEXED_KEY_LENGTH = 16

/**
 * The indexes for lists, alerts and handlers, by name. Tables created by older versions lack some until they are
 * migrated. Queries sort by `id + 0` instead of `id`, so that the planner can use these indexes but never the primary
 * key, whatever its statistics say.
 */
const LISTING_INDEXES = {
  entries_by_operation: `(left(operation_id, ${INDEXED_OPERATION_LENGTH}))`,
  entries_by_prefix: `(left(key, ${INDEXED_KEY_LENGTH}))`,
  entries_settled: `(state, (id + 0)) WHERE ${IS_SETTLED}`,
  entries_alerting: `((id + 0)) WHERE ${IS_FLAGGED}`,
  entries_unhandled: `((id + 0)) WHERE ${IS_UNHANDLED}`,
  entries_open: `(state, (id + 0)) WHERE ${IS_OPEN}`,
  entries_by_scope: `(left(scope, ${INDEXED_SCOPE_LENGTH}), (id + 0))`,
}
export type ListingIndex = keyof typeof LISTING_INDEXES
/**
 * The migration skips the optional indexes if the table has more rows than this. Building an index blocks writes, and
 * on such a table the journal's calls could time out.
 */
const MAX_ROWS_TO_INDEX = 2_000_000

/**
 * Creates the entries table, and a small metadata table for the format version, the creation time and the pruning
 * cutoffs.
 *
 * - IDs increase in insertion order, which pagination relies on.
 * - Lookups use digests (statements.ts), because a B-tree index limits the length of its values. The text columns are
 *   for human readers. The hash index accepts keys of any length.
 * - `nth` numbers the entries of an operation. Two concurrent inserts that read the same existing entries pick the same
 *   `nth`, so the unique index rejects one of them.
 * - The collation is "C", because an index with a locale's collation breaks when an OS update changes the sort order.
 * - `fillfactor` leaves room in each page, so that a lease update can stay on the same page (a HOT update).
 * - Autovacuum runs early, because the dead rows of settled entries would slow down the search for due ones.
 */
export function buildTablesDdl(names: TableNames): string {
  const { entries, meta, prefix } = names
  return `
    CREATE TABLE IF NOT EXISTS ${meta} (name text COLLATE "C" PRIMARY KEY, value text NOT NULL);
    DO $billonce$
    BEGIN
      IF NOT EXISTS (SELECT FROM ${meta} WHERE name = 'format') THEN
        CREATE TABLE ${entries} (
          id bigint GENERATED ALWAYS AS IDENTITY,
          key_id uuid NOT NULL,
          name_id uuid NOT NULL,
          subject_id uuid NOT NULL,
          nth integer NOT NULL,
          place_id uuid NOT NULL,
          endpoint text COLLATE "C" NOT NULL,
          key text COLLATE "C" NOT NULL,
          version bigint NOT NULL,
          scope text COLLATE "C" NOT NULL,
          kind text COLLATE "C" NOT NULL,
          subject text COLLATE "C",
          operation_id text COLLATE "C" NOT NULL,
          state text COLLATE "C" NOT NULL,
          named_at_ms double precision NOT NULL,
          planned_at_ms double precision,
          not_before_ms double precision,
          held_by text COLLATE "C",
          held_until_ms double precision,
          entry text NOT NULL,
          prunable_from_ms double precision,
          is_lean boolean NOT NULL,
          CONSTRAINT "${prefix}entries_by_id" PRIMARY KEY (id),
          CONSTRAINT "${prefix}entries_by_key" UNIQUE (key_id),
          CONSTRAINT "${prefix}entries_by_name" UNIQUE (name_id, subject_id, nth)
        ) WITH (fillfactor = 80, autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_cost_delay = 0);
        CREATE INDEX "${prefix}entries_deliverable" ON ${entries} (place_id, id) WHERE ${IS_DELIVERABLE};
        CREATE INDEX "${prefix}entries_waiting" ON ${entries} (place_id, id) WHERE ${IS_WAITING};
        CREATE INDEX "${prefix}entries_by_text" ON ${entries} USING hash (key);
        CREATE INDEX "${prefix}entries_prunable" ON ${entries} (place_id, kind, is_lean, prunable_from_ms, id) WHERE ${IS_PRUNABLE};
        INSERT INTO ${meta} VALUES
          ('format', '${TABLE_FORMAT}'),
          ('born_at_ms', floor(extract(epoch FROM clock_timestamp()) * 1000)::bigint::text);
      END IF;
    END
    $billonce$;${buildListingIndexDdl(names)}`
}

/** The indexes are optional, so a role that does not own the table skips them. */
function buildListingIndexDdl(names: TableNames): string {
  const { entries, prefix } = names
  const creations = Object.entries(LISTING_INDEXES).map(
    ([name, definition]) => `
        CREATE INDEX IF NOT EXISTS "${prefix}${name}" ON ${entries} ${definition};`,
  )
  // Check first, because IF NOT EXISTS locks the table even if the index is there.
  return `
    DO $billonce$
    BEGIN
      IF ${buildIndexCheck(names)} THEN RETURN; END IF;
      -- For a larger table, run these statements yourself, with CREATE INDEX CONCURRENTLY.
      IF NOT EXISTS (SELECT FROM ${entries} OFFSET ${MAX_ROWS_TO_INDEX}) THEN${creations.join('')}
      END IF;
    EXCEPTION WHEN insufficient_privilege THEN NULL;
    END
    $billonce$;`
}

/** Builds an SQL condition that is true if all `LISTING_INDEXES` exist and are valid. */
function buildIndexCheck({ schema, prefix }: TableNames): string {
  const indexes = Object.keys(LISTING_INDEXES).map((name) => `to_regclass('"${schema}"."${prefix}${name}"')`)
  return `(SELECT count(*) FROM pg_catalog.pg_index WHERE indisvalid AND indexrelid IN (${indexes.join(', ')})) = ${indexes.length}`
}

/**
 * Builds the migration, to be run in one transaction. An advisory lock makes concurrent runs safe. It has no BEGIN or
 * COMMIT, because migration tools add their own.
 */
export function buildMigrationScript(names: TableNames, migration: Migration): string {
  const { schema, entries } = names
  return `
    SELECT pg_advisory_xact_lock(hashtextextended('billonce ${entries}', 0));
    DO $billonce$
    BEGIN${buildElsewhereCheck(migration)}
      -- Read as a table: the caches behind to_regnamespace may be stale after the wait for the lock.
      IF NOT EXISTS (SELECT FROM pg_catalog.pg_namespace WHERE nspname = '${schema}') THEN
        CREATE SCHEMA "${schema}";
      END IF;
    END
    $billonce$;${migration.ddl}${migration.proceduresDdl ?? ''}`
}

/** Creates the tables if they do not exist, and warns if another schema already has some. */
export async function runMigration(
  query: Query,
  pool: PostgresPool,
  names: TableNames,
  migration: Migration,
): Promise<void> {
  const warnings = await listCreationWarnings(query, migration)

  try {
    await query(`BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; ${buildMigrationScript(names, migration)} COMMIT;`)
  } catch (error) {
    const { isConnectionLost, cause } = classifyDriverError(error)
    // The connection goes back to the pool, so the failed transaction must end first.
    if (!isConnectionLost) await query('ROLLBACK')

    const { code, message } = (error ?? {}) as ResultRow
    if (code === TABLES_ELSEWHERE) throw postgresJournalError(String(message), 'unavailable')
    if (code !== '42501') throw error
    const sqlFunction = { journal: 'postgresJournalSql', inbox: 'inboxSql', ledger: 'creditsSql' }[migration.subject]
    throw new JournalUnavailableError(
      `The database role has no permission to create tables in the schema ${names.schema}. Create the schema if it is missing, and grant the role USAGE and CREATE there (since PostgreSQL 15, public needs that too), or run the SQL of ${sqlFunction}() with a role that has it. ${UNLESS_TABLES_EXISTED}`,
      { fault: 'unavailable', cause },
    )
  }

  for (const warning of warnings) warnOnce(pool, warning)
}

/**
 * Creates the tables in a caller's transaction, as a last resort if no other connection can be had. They roll back with
 * it. An ORM takes only one statement, and would mistake the `$1` in a procedure's body for a parameter.
 */
export async function migrateInTransaction(query: Query, names: TableNames, migration: Migration): Promise<void> {
  const script = buildMigrationScript(names, { ...migration, proceduresDdl: undefined })
  await query(`DO $migration$ BEGIN EXECUTE $script$${script}$script$; END $migration$`)
}

/**
 * Advances a column's sequence past the largest value in its table. Logical replication copies rows but not sequences
 * (PostgreSQL manual, "Logical Replication", "Restrictions"), so after a switchover new rows get IDs that already
 * exist.
 *
 * @throws {JournalUnavailableError} the role may not update the sequence. No statement has failed, so an open
 *   transaction stays usable
 */
export async function repairSequence(query: Query, table: string, column: string): Promise<void> {
  const last = `(SELECT max(${column}) FROM ${table})`
  const [row] = await query(
    `SELECT name, CASE WHEN NOT has_sequence_privilege(name, 'UPDATE') THEN NULL
        WHEN nextval(name) < ${last} THEN setval(name, ${last}) ELSE 0 END AS mended
      FROM pg_get_serial_sequence('${table}', '${column}') AS name`,
  )
  if (row?.['mended'] !== null) return
  const name = String(row['name'])
  throw postgresJournalError(
    `The sequence ${name} is behind its table, as after a switch to a logical replica. This role may not change it. As its owner, run: SELECT setval('${name}', ${last});`,
    'unavailable',
  )
}

/**
 * Checks the server's version, encoding and durability settings, and the format of the tables.
 *
 * @returns when the journal was created, or `undefined` if the tables do not exist
 * @throws {JournalUnavailableError} the server is unsuitable, or the tables are damaged, unlogged or from a newer
 *   version
 */
export async function inspectDatabase(
  query: Query,
  names: TableNames,
  { allowFsyncOff }: { allowFsyncOff: boolean },
): Promise<number | undefined> {
  const [server] = await query(
    `SELECT current_setting('server_version_num') AS version, current_setting('server_encoding') AS encoding,
      current_setting('neon.timeline_id', true) AS neon,
      current_setting('fsync') AS fsync, to_regclass('${names.entries}') IS NOT NULL AND to_regclass('${names.meta}') IS NOT NULL AS "isThere",
      coalesce((SELECT relpersistence::text FROM pg_class WHERE oid = to_regclass('${names.entries}')), 'p') AS persistence`,
  )

  if (Number(server?.['version']) < MIN_SERVER_VERSION)
    throw postgresJournalError('The journal needs PostgreSQL 12 or newer.', 'unavailable')
  if (server?.['encoding'] !== 'UTF8') {
    throw postgresJournalError(
      `The journal needs a database with the encoding UTF8. This one has ${String(server?.['encoding'])}. Use another database.`,
      'unavailable',
    )
  }

  // Neon has fsync off, and keeps commits in its own storage (https://neon.tech/docs/reference/compatibility). Its
  // extension defines `neon.timeline_id`.
  if (server?.['fsync'] !== 'on' && !server?.['neon'] && !allowFsyncOff) {
    throw postgresJournalError(
      'The server runs with fsync off, so a power cut may lose commits. Turn it on. For tests, or a host that keeps commits in its own storage as Neon does, pass allowFsyncOff: true.',
      'unavailable',
    )
  }

  if (String(server?.['isThere']) !== 'true') return undefined
  if (server?.['persistence'] !== 'p')
    throw postgresJournalError(
      `The table ${names.entries} is unlogged or temporary, so a crash would empty it. Use a logged table.`,
      'unavailable',
    )

  return readFormat(await query(buildMetaQuery(names)), names)
}

export function buildMetaQuery({ meta }: TableNames): string {
  return `SELECT name, value FROM ${meta} WHERE name IN ('format', 'born_at_ms')`
}

/**
 * @returns when the journal was created
 * @throws {JournalUnavailableError} the format is newer than this version, or missing
 */
export function readFormat(rows: readonly ResultRow[], names: TableNames): number {
  const valueOf = (name: string): number => Number(rows.find((row) => row['name'] === name)?.['value'] ?? Number.NaN)
  const [format, bornAtMs] = [valueOf('format'), valueOf('born_at_ms')]
  if (format > TABLE_FORMAT) {
    throw postgresJournalError(
      `The journal ${names.entries} has format ${format}, of a newer version of billonce. This version reads up to ${TABLE_FORMAT}. The tables were left unchanged. Update billonce.`,
      'newer-format',
    )
  }
  if (!Number.isInteger(format) || !Number.isFinite(bornAtMs)) {
    throw postgresJournalError(
      `The table ${names.meta} lacks the journal's format or creation time. If the database was copied without billonce's rows, copy all of billonce's tables, or repeated calls bill again. If row-level security hides the rows, connect as the tables' owner. Otherwise, if ${names.entries} is intact, restore only ${names.meta} from a backup.`,
      'damaged',
    )
  }
  return bornAtMs
}

export function postgresJournalError(
  message: string,
  fault: JournalUnavailableError['fault'],
): JournalUnavailableError {
  return new JournalUnavailableError(message, { fault })
}
