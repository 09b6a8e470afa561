/**
 * Stored procedures for single-entry inserts and updates. Planning those statements takes longer than running them, and
 * PostgreSQL caches a procedure's plans (manual, PL/pgSQL, "Plan Caching"). Unlike prepared statements, this works
 * behind a pooler. They are only an optimization: without them, the journal sends the plain statements.
 */
import type { Query } from './pool.ts'
import { buildTablesDdl } from './schema.ts'
import type { Migration, TableNames } from './schema.ts'
import { buildStatements } from './statements.ts'

/** A procedure takes its statement's parameters, and returns the server's time, or null if it wrote nothing. */
interface Procedure {
  readonly statement: string
  /** Quoted and schema-qualified. */
  readonly name: string
  /**
   * The parameter types, which are all `text`. PostgreSQL prefers that type when it resolves a call, so it never picks
   * another overload (manual, "Type Conversion").
   */
  readonly types: readonly string[]
  /** On one line, so that migration tools do not alter its whitespace. */
  readonly body: string
}

/** Creates the tables and procedures. If the role may not replace the procedures, they are left as they are. */
export function buildJournalMigration(names: TableNames): Migration {
  // Disable sequential scans, or a plan that was cached while the table was small would keep scanning it as it grows.
  const creations = defineProcedures(names).map(
    ({ name, types, body }) => `
      CREATE OR REPLACE PROCEDURE ${name}(${types.join(', ')}, INOUT now_ms float8)
        LANGUAGE plpgsql SET enable_seqscan = off AS $body$${body}$body$;`,
  )
  const ddl = `${buildTablesDdl(names)}
    DO $billonce$
    BEGIN${creations.join('')}
    EXCEPTION WHEN insufficient_privilege THEN NULL;
    END
    $billonce$;`
  return { ...names, subject: 'journal', dataTables: [`${names.prefix}entries`], ddl }
}

/**
 * Finds the procedures that are safe to call. A procedure runs with the caller's privileges, so it must belong to the
 * table's owner. Its body must also be exactly the one that we would create: after a schema rename, the stored body
 * still names a table in the old schema.
 *
 * @returns a map from each statement to the call that replaces it
 */
export async function findProcedureCalls(query: Query, names: TableNames): Promise<Map<string, string>> {
  const procedures = defineProcedures(names)
  const rows = await query(
    `SELECT body FROM unnest($2::text[], $3::text[]) AS ours(signature, body)
      JOIN pg_proc p ON p.oid = to_regprocedure(signature) AND p.prosrc = body
      JOIN pg_class t ON t.oid = to_regclass($1) AND t.relowner = p.proowner`,
    [
      names.entries,
      procedures.map(({ name, types }) => `${name}(${types.join(', ')}, float8)`),
      procedures.map(({ body }) => body),
    ],
  )
  const calls = new Map<string, string>()
  for (const { statement, name, types, body } of procedures) {
    const marks = types.map((_type, index) => `$${index + 1}`)
    if (rows.some((row) => row['body'] === body))
      calls.set(statement, `CALL ${name}(${marks.join(', ')}, NULL::float8)`)
  }
  return calls
}

function defineProcedures(names: TableNames): readonly Procedure[] {
  const { insertOne, replaceOne } = buildStatements(names, true)
  return Object.entries({ insert_one: insertOne, replace_one: replaceOne }).map(([name, statement]) => ({
    statement,
    name: `"${names.schema}"."${names.prefix}${name}"`,
    types: Array.from(new Set(statement.match(/\$\d+/g)), () => 'text'),
    body: `BEGIN ${statement.replaceAll(/\s+/g, ' ')} INTO now_ms; END`,
  }))
}
