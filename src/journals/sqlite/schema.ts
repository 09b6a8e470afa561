/** The tables and indexes of the SQLite file. */
import { FLAGGED, IS_OPEN } from '../sqlite-columns.ts'

/** 'bill' in ASCII. A file with another application id is not a journal. */
export const APPLICATION_ID = 0x62696c6c
/** The file format version. A file with a newer one is rejected. */
export const FILE_FORMAT = 1
/**
 * Marks an unconfirmed backup. It is stored as the format version, so that billonce releases without backup support
 * reject the file too.
 */
export const BACKUP_FORMAT = 1001

type AddedIndex = 'entries_open_by_state' | 'entries_flagged' | 'entries_by_scope' | 'entries_unhandled'

/** The indexes that a file of an older version may lack. reads.ts adds each when a query first needs it. */
export const ADDED_INDEXES: Readonly<Record<AddedIndex, string>> = {
  entries_open_by_state: `CREATE INDEX IF NOT EXISTS entries_open_by_state ON entries (state) WHERE ${IS_OPEN}`,
  entries_flagged: `CREATE INDEX IF NOT EXISTS entries_flagged ON entries (id) WHERE ${FLAGGED.isFlagged}`,
  entries_by_scope: 'CREATE INDEX IF NOT EXISTS entries_by_scope ON entries (scope)',
  entries_unhandled: `CREATE INDEX IF NOT EXISTS entries_unhandled ON entries (id) WHERE ${FLAGGED.isUnhandled}`,
}

/**
 * IDs increase in insertion order, which pagination relies on. `entries_by_name` starts with the operation ID, the most
 * selective column. `entries_open` is partial, so it does not grow with the final entries. `entries_prunable` serves
 * pruning and `listSuccesses`. `forgotten` holds, for each kind, the creation time of the newest pruned entry. Times are
 * REAL, because clocks may return fractions.
 */
export const SCHEMA: string = `
  CREATE TABLE journal (born_at_ms INTEGER NOT NULL) STRICT;
  CREATE TABLE forgotten (kind TEXT PRIMARY KEY NOT NULL, named_at_ms REAL NOT NULL) STRICT;
  CREATE TABLE entries (
    id INTEGER PRIMARY KEY,
    endpoint TEXT NOT NULL,
    key TEXT NOT NULL,
    version INTEGER NOT NULL,
    scope TEXT NOT NULL,
    kind TEXT NOT NULL,
    subject TEXT,
    operation_id TEXT NOT NULL,
    state TEXT NOT NULL,
    prunable_from_ms REAL,
    is_lean INTEGER NOT NULL,
    entry TEXT NOT NULL
  ) STRICT;
  CREATE UNIQUE INDEX entries_by_key ON entries (key, endpoint);
  CREATE INDEX entries_by_name ON entries (operation_id, kind, scope);
  CREATE INDEX entries_open ON entries (endpoint, scope, state) WHERE ${IS_OPEN};
  CREATE INDEX entries_prunable ON entries (endpoint, scope, is_lean, kind, prunable_from_ms)
    WHERE prunable_from_ms IS NOT NULL;
  ${Object.values(ADDED_INDEXES).join(';\n')};`

/** A file that lacks any of these tables or indexes is damaged. */
export const SCHEMA_OBJECTS: readonly string[] = [
  'journal',
  'forgotten',
  'entries',
  'entries_by_key',
  'entries_by_name',
  'entries_open',
  'entries_prunable',
]
