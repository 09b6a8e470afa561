/** The tables of `sqlJournal`. They may share a database with the application's, so all names have a prefix. */
import { JournalUnavailableError } from '../../core/errors.ts'
import { assertReadableFormat } from '../remote.ts'
import { FLAGGED, IS_OPEN } from '../sqlite-columns.ts'
import type { Database, Row } from './database.ts'

/** The format of the tables. It is stored in a row, because D1 and Turso do not let us set `user_version`. */
const FORMAT = 1

/**
 * Matches entries that may raise an alert (see `ListFilter.flagged`), and entries whose JSON looks damaged or has a
 * newer format (codec.ts).
 */
export const IS_FLAGGED = `(is_flagged = 1 OR entry NOT LIKE '[1,"%]')`

/** Groups the entries that share a cutoff for pruning: all that have a body, and those without one by kind. */
export const PRUNE_GROUP = "(CASE WHEN is_lean THEN kind ELSE '' END)"

/** The indexes that the tables of an older version may lack. reads.ts adds each when a query first needs it. */
export const ADDED_INDEXES: ReadonlyMap<string, string> = new Map(
  Object.entries({
    billonce_open_by_state: `(state) WHERE ${IS_OPEN}`,
    billonce_by_scope: '(scope)',
    billonce_unhandled: `(id) WHERE ${FLAGGED.isUnhandled}`,
    billonce_prunable: `(endpoint, scope, ${PRUNE_GROUP}, prunable_from_ms) WHERE prunable_from_ms IS NOT NULL`,
  }).map(([name, definition]) => [name, `CREATE INDEX IF NOT EXISTS ${name} ON billonce_entries ${definition}`]),
)

/**
 * Each statement is safe to repeat, because there is no transaction around them. Most columns are those of
 * ../sqlite/schema.ts. `billonce_journal` comes last, so its row proves that the rest was created.
 */
const TABLES = [
  `CREATE TABLE IF NOT EXISTS billonce_entries (
    id INTEGER PRIMARY KEY, endpoint TEXT NOT NULL, key TEXT NOT NULL, version INTEGER NOT NULL, scope TEXT NOT NULL,
    kind TEXT NOT NULL, subject TEXT, operation_id TEXT NOT NULL, state TEXT NOT NULL, prunable_from_ms REAL,
    is_lean INTEGER NOT NULL, is_flagged INTEGER NOT NULL, entry TEXT NOT NULL, UNIQUE (key, endpoint))`,
  'CREATE INDEX IF NOT EXISTS billonce_by_name ON billonce_entries (operation_id, kind, scope)',
  `CREATE INDEX IF NOT EXISTS billonce_open ON billonce_entries (endpoint, scope, state) WHERE ${IS_OPEN}`,
  `CREATE INDEX IF NOT EXISTS billonce_flagged ON billonce_entries (id) WHERE ${IS_FLAGGED}`,
  ...ADDED_INDEXES.values(),
  'CREATE TABLE IF NOT EXISTS billonce_forgotten (kind TEXT PRIMARY KEY NOT NULL, named_at_ms REAL NOT NULL)',
  `CREATE TABLE IF NOT EXISTS billonce_journal (
    id INTEGER PRIMARY KEY, format INTEGER NOT NULL, born_at_ms REAL NOT NULL)`,
]

/**
 * Checks the format, and creates the tables if the database has no journal. If an existing journal has lost its entries
 * table, the table is not recreated: with an empty one, operations that were already sent would look new.
 *
 * @returns when the journal was created
 */
export async function openTables(database: Database): Promise<number> {
  const read = async (): Promise<Row | undefined> =>
    (await database.read('SELECT format, born_at_ms FROM billonce_journal'))[0]
  let row = await read().catch((error: unknown) => {
    if (error instanceof Error && String(error.cause).includes('no such table')) return undefined
    throw error
  })
  if (!row) {
    for (const sql of TABLES) await database.write(sql)
    await database.write('INSERT INTO billonce_journal VALUES (1, ?, ?) ON CONFLICT DO NOTHING', [FORMAT, Date.now()])
    row = await read()
  }
  const [format, bornAtMs] = [Number(row?.['format']), Number(row?.['born_at_ms'])]
  assertReadableFormat(format, FORMAT)
  if (format === FORMAT && Number.isFinite(bornAtMs)) return bornAtMs
  throw new JournalUnavailableError(
    "The row of billonce_journal cannot be read. Check that the driver's all() returns objects keyed by column name.",
    { fault: 'foreign' },
  )
}
