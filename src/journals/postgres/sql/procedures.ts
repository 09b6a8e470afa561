/**
 * Stored procedures for the most frequent statements. Planning those takes longer than running them, and PostgreSQL
 * caches a procedure's plans (manual, PL/pgSQL, "Plan Caching"). Unlike prepared statements, this works behind a
 * pooler. They are only an optimization: without them, the journal and the ledger send the plain statements.
 */
import { warnOnce } from '../../../core/util/warn-once.ts'
import type { Query, ResultRow } from '../connection/pool.ts'
import { buildTablesDdl, qualifyName } from './schema.ts'
import type { Migration, TableNames } from './schema.ts'
import { buildStatements } from './statements.ts'

/** A procedure takes its statement's parameters, and returns its one column, or null if there is no row. */
export interface Procedure {
  readonly statement: string
  /** Quoted and schema-qualified. */
  readonly name: string
  /** The statement's column, and the SQL expression that a call passes for it. */
  readonly output: { readonly name: string; readonly type: string; readonly argument: string }
}

/** What the database has of the journal's or the ledger's procedures. */
export interface StoredProcedures {
  /** Maps each statement to the call that replaces it. */
  readonly calls: Map<string, string>
  /** The names of those that were created with an empty `search_path`. They work, but their dump is invalid. */
  readonly unrestorable: readonly string[]
}

/**
 * The SQLSTATEs of a procedure that was dropped, or that the role may not execute. In both cases nothing was written.
 */
const NOT_CALLABLE: readonly unknown[] = ['42883', '42501']

/** Creates the journal's tables and procedures. */
export function buildJournalMigration(names: TableNames): Migration {
  return {
    ...names,
    subject: 'journal',
    dataTables: [`${names.prefix}entries`],
    ddl: buildTablesDdl(names),
    proceduresDdl: buildProceduresDdl(defineJournalProcedures(names)),
  }
}

/** The inserts and updates of a single entry. They return the server's time if they have written it. */
export function defineJournalProcedures(names: TableNames): readonly Procedure[] {
  const { insertOne, replaceOne } = buildStatements(names, { ownsTransaction: true })
  const output = { name: 'now_ms', type: 'float8', argument: 'NULL' }
  return [
    { statement: insertOne, name: qualifyName(names, 'insert_one'), output },
    { statement: replaceOne, name: qualifyName(names, 'replace_one'), output },
  ]
}

/** If the role may not create or replace the procedures, they are left as they are. */
export function buildProceduresDdl(procedures: readonly Procedure[]): string {
  // Disable sequential scans, or a plan that was cached while the table was small would keep scanning it as it grows.
  // Fix the `search_path`, or Supabase's Security Advisor warns. An empty one would break a user's triggers on our tables.
  // https://github.com/supabase/splinter/blob/main/lints/0011_function_search_path_mutable.sql
  const creations = procedures.map(
    (one) => `
      CREATE OR REPLACE PROCEDURE ${one.name}(${listTypes(one).join(', ')}, INOUT ${one.output.name} ${one.output.type})
        LANGUAGE plpgsql SET enable_seqscan = off SET search_path FROM CURRENT AS $body$${buildBody(one)}$body$;`,
  )

  // After a baseline migration from pg_dump, the session's `search_path` is an empty string. pg_dump would write that
  // as `SET search_path TO` without a value, a syntax error that fails the restore. So use the session's default, and
  // if that is empty too, `SET … = ''`, which stores a quoted empty name.
  return `
    DO $billonce$
    DECLARE session_path text := current_setting('search_path');
    BEGIN
      IF btrim(session_path) = '' THEN SET LOCAL search_path TO DEFAULT; END IF;
      IF btrim(current_setting('search_path')) = '' THEN SET LOCAL search_path = ''; END IF;${creations.join('')}
      PERFORM set_config('search_path', session_path, true);
    EXCEPTION WHEN insufficient_privilege THEN NULL;
    END
    $billonce$;`
}

/**
 * Finds the procedures that are safe to call. A procedure runs with the caller's privileges, so it must belong to the
 * table's owner. Its body must also be exactly the one that we would create: after a schema rename, the stored body
 * still names a table in the old schema.
 */
export async function inspectProcedures(
  query: Query,
  table: string,
  procedures: readonly Procedure[],
): Promise<StoredProcedures> {
  const rows = await query(
    `SELECT body, 'search_path=' IN (SELECT rtrim(unnest(p.proconfig))) AS has_empty_path
      FROM unnest($2::text[], $3::text[]) AS ours(signature, body)
      JOIN pg_proc p ON p.oid = to_regprocedure(signature) AND p.prosrc = body
      JOIN pg_class t ON t.oid = to_regclass($1) AND t.relowner = p.proowner`,
    [
      table,
      procedures.map((one) => `${one.name}(${listTypes(one).join(', ')}, ${one.output.type})`),
      procedures.map(buildBody),
    ],
  )

  const calls = new Map<string, string>()
  const unrestorable: string[] = []
  for (const procedure of procedures) {
    const { statement, name, output } = procedure
    const row = rows.find(({ body }) => body === buildBody(procedure))
    if (!row) continue

    const placeholders = listTypes(procedure).map((_type, index) => `$${index + 1}`)
    calls.set(statement, `CALL ${name}(${placeholders.join(', ')}, ${output.argument}::${output.type})`)
    if (String(row['has_empty_path']) === 'true') unrestorable.push(name)
  }
  return { calls, unrestorable }
}

/**
 * {@link inspectProcedures} for the journal, which never migrates existing tables by itself, and so can only warn.
 *
 * @returns a map from each statement to the call that replaces it
 */
export async function findProcedureCalls(
  query: Query,
  table: string,
  procedures: readonly Procedure[],
): Promise<Map<string, string>> {
  const { calls, unrestorable } = await inspectProcedures(query, table, procedures)
  warnIfUnrestorable(unrestorable, 'migratePostgresJournal() or the SQL of postgresJournalSql()')
  return calls
}

/** Warns once in a process, because the user would otherwise find out only when a backup is needed. */
export function warnIfUnrestorable(names: readonly string[], migration: string): void {
  const warning = `A pg_dump of this database cannot be restored without errors, because the search_path of ${names.join(' and ')} is empty. As the tables' owner, run ${migration} again. Then take a new backup.`
  if (names.length > 0) warnOnce(warning)
}

/**
 * Runs a statement through its procedure, if `calls` has one. One that cannot be called is removed from `calls`. Do not
 * use this in a transaction, which the failed call would abort.
 */
export function runPreferringProcedure(
  query: Query,
  calls: Map<string, string>,
  statement: string,
  values?: unknown[],
): Promise<readonly ResultRow[]> {
  const call = calls.get(statement)
  return query(call ?? statement, values).catch((error: unknown) => {
    if (!call || !NOT_CALLABLE.includes(Object(error).code)) throw error
    calls.delete(statement)
    return query(statement, values)
  })
}

/**
 * All parameters are `text`. PostgreSQL prefers that type when it resolves a call, so it never picks another overload
 * (manual, "Type Conversion").
 */
function listTypes({ statement }: Procedure): string[] {
  return Array.from(new Set(statement.match(/\$\d+/g)), () => 'text')
}

/** On one line, so that migration tools do not alter its whitespace. */
function buildBody({ statement, output }: Procedure): string {
  return `BEGIN ${statement.replaceAll(/\s+/g, ' ')} INTO ${output.name}; END`
}
