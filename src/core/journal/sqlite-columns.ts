/**
 * The SQL that the journals in sqlite/ and sql/ share. It is outside sqlite/, because the build bundles the worker
 * thread's modules in that folder into one string and deletes their files.
 */
import { OPEN_STATES } from '../model/entry.ts'

/** The columns from which an entry is read, in the order of `Stored` in sqlite/protocol.ts. */
export const STORED_COLUMNS: readonly string[] = [
  'entry',
  'endpoint',
  'key',
  'version',
  'state',
  'scope',
  'kind',
  'subject',
  'operation_id',
]
export const COLUMNS: string = STORED_COLUMNS.join(', ')

/**
 * The condition of the partial index on open entries. SQLite only uses the index if a query includes this condition. It
 * avoids IN, for which SQLite would fill a temporary table on every write.
 */
export const IS_OPEN: string = `(${OPEN_STATES.map((state) => `state = '${state}'`).join(' OR ')})`
