/** Guards against a changed `schema` option, which would start empty tables beside the old ones. */
import { writeLog } from '../../../core/util/logger.ts'
import type { PostgresPool, Query } from '../connection/pool.ts'

/** The tables of the journal, the inbox or the credit ledger, in one schema. */
export interface TableSet {
  readonly subject: 'journal' | 'inbox' | 'ledger'
  readonly schema: string
  /** The unquoted names of the tables whose rows prevent duplicates. */
  readonly dataTables: readonly string[]
}

/** The SQLSTATE with which the migration refuses to create tables. Its message is ours, and holds no values. */
export const TABLES_ELSEWHERE = 'BL001'

/** What `billonce move-tables` writes into the comment of each table that it has moved. */
function buildMovedComment(from: string): string {
  return `billonce moved this table here from the schema ${from}.`
}

/**
 * Builds PL/pgSQL that stops the migration if it would start empty tables where the old ones are surely still meant: in
 * `billonce` while `public` has rows, or in a schema that the tables were moved out of. Other schemas only get a
 * warning, because separate journals in one database are legitimate.
 */
export function buildElsewhereCheck(tables: TableSet): string {
  const { subject, schema, dataTables } = tables
  const buildRaise = (message: string): string => `RAISE '${message}' USING ERRCODE = '${TABLES_ELSEWHERE}';`
  const inPublic = buildRaise(
    `The schema public already holds a billonce ${subject}, and an empty one in the schema billonce would let its operations take effect again. Nothing was created. Stop every process and run: npx billonce move-tables. To leave it there, set the schema option to public. For a separate ${subject}, choose another prefix.`,
  )
  // A process without the `schema` option used `public` before, and uses `billonce` now.
  const movedAway = (schema === 'billonce' ? [schema, 'public'] : [schema]).map(
    (from) => `
        IF EXISTS (SELECT ${buildTableLookup(dataTables)} AND obj_description(c.oid, 'pg_class') = '${buildMovedComment(from)}') THEN
          ${buildRaise(`The ${subject} was moved out of the schema ${from}, and an empty one would let its operations take effect again. Nothing was created. Set the schema option to the schema that you gave move-tables, by default billonce.`)}
        END IF;`,
  )

  const checks = dataTables.map(
    (table) => `
        IF EXISTS (SELECT ${buildTableLookup([table])} AND nspname = 'public' AND pg_relation_size(c.oid) > 0) THEN
          -- A role that may not read the table has to assume that it has rows.
          DECLARE has_rows boolean := true; BEGIN
            BEGIN has_rows := EXISTS (SELECT FROM public."${table}"); EXCEPTION WHEN insufficient_privilege THEN NULL; END;
            IF has_rows THEN ${inPublic} END IF;
          END;
        END IF;`,
  )

  const warning = `
        IF EXISTS (SELECT ${buildTableLookup(dataTables)} AND nspname = 'public' AND pg_relation_size(c.oid) > 0) THEN
          RAISE WARNING '${describeOtherTables(tables, 'public')}';
        END IF;`

  return `
      IF NOT EXISTS (SELECT ${buildTableLookup(dataTables)} AND nspname = '${schema}') THEN${movedAway.join('')}${schema === 'billonce' ? checks.join('') : warning}
      END IF;`
}

/** Lists the warnings that are due if the migration that follows succeeds. There are none if the tables exist. */
export async function listCreationWarnings(query: Query, tables: TableSet): Promise<readonly string[]> {
  const { schema, dataTables } = tables
  const found = await query(`SELECT nspname::text AS schema, pg_relation_size(c.oid) > 0 AS has_rows
    ${buildTableLookup(dataTables)} AND nspname IN ('${schema}', 'public', 'billonce')`)
  if (found.some((row) => row['schema'] === schema)) return []
  // For `billonce`, the migration has the exact check.
  const others = schema === 'billonce' ? [] : found.filter((row) => String(row['has_rows']) === 'true')
  return others.map((row) => describeOtherTables(tables, String(row['schema'])))
}

/** The warnings that each pool has caused. Serverless code often creates a journal for each request. */
const givenWarnings = new WeakMap<PostgresPool, Set<string>>()

export function warnOnce(pool: PostgresPool, warning: string): void {
  const given = givenWarnings.get(pool) ?? new Set()
  if (!given.has(warning)) writeLog('warn', `billonce: ${warning}`)
  givenWarnings.set(pool, given.add(warning))
}

function describeOtherTables({ subject, schema }: TableSet, other: string): string {
  return `An empty ${subject} was created in the schema ${schema}, although the schema ${other} holds one. If it is meant to be the same ${subject}, stop every process now, or repeated calls take effect again. The new tables may already hold both new and repeated work, so do not drop them or finish that work yet. Follow "Tables in two schemas" in billonce/docs/production/runbooks.md.`
}

/** Reads the catalog as a table, because `to_regclass` needs a privilege on the schema, and its cache may be stale. */
function buildTableLookup(tables: readonly string[]): string {
  const names = tables.map((table) => `'${table}'`).join(', ')
  return `FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace WHERE relname IN (${names})`
}
