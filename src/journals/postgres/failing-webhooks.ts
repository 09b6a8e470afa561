/** Reads the failing webhooks of `billonce/inbox`, for the inbox itself and for the alerts of a journal beside it. */
import type { FailingWebhook } from '../../core/journal/store.ts'
import type { Query, ResultRow } from './connection/pool.ts'
import { readTableNames } from './sql/schema.ts'
import type { TableNames } from './sql/schema.ts'

/** The most events that `listFailing` returns. */
export const MAX_LISTED_EVENTS = 1000

/** @param table the quoted name of the inbox's table of events */
export function buildFailingQuery(table: string): string {
  return `SELECT source, account, id, attempts, error, received_at, next_at FROM ${table}
    WHERE done_at IS NULL AND (error IS NOT NULL OR attempts > 1 OR next_at < now() - interval '10 minutes')
    ORDER BY attempts DESC, nr LIMIT ${MAX_LISTED_EVENTS}`
}

export function toFailingWebhook(row: ResultRow): FailingWebhook {
  return {
    source: String(row['source']),
    account: String(row['account']),
    id: String(row['id']),
    receivedAt: new Date(row['received_at'] as Date),
  }
}

/**
 * Looks for an inbox with the journal's schema and prefix, and then in the two usual schemas. Skips a table that the role
 * may not read or that is no inbox, because an error here would hide the journal's own alerts.
 */
export async function findInboxTables(query: Query, journal: TableNames): Promise<TableNames | undefined> {
  const locations = [journal, readTableNames({ schema: 'public' }), readTableNames({ schema: 'billonce' })]

  // `to_regclass` throws for a schema that is closed to the role, so read the catalog.
  const tables = await query(
    `SELECT nspname::text AS schema, relname::text AS name
      FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace
      WHERE relname IN ($1, 'billonce_events') AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
        AND (SELECT count(*) FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attname IN ('nr', 'next_at', 'done_at')) = 3`,
    [`${journal.prefix}events`],
  )

  return locations.find(({ schema, prefix }) =>
    tables.some((table) => table['schema'] === schema && table['name'] === `${prefix}events`),
  )
}
