/** `billonce/stores/sql`: a journal in any SQLite database with an asynchronous driver, such as D1, Turso or a phone's. */
import { mustBe } from '../../core/errors.ts'
import { createSession, getRandomOwner } from '../remote.ts'
import { IS_OPEN } from '../sqlite-columns.ts'
import type { JournalStore, OpenCount } from '../../core/journal/store.ts'
import { Database } from './database.ts'
import type { SqlDriver, SqlValue } from './database.ts'
import {
  buildSelection,
  countByState,
  decodeRow,
  selectPage,
  selectPrunable,
  selectPrunableScopes,
  selectRows,
  selectSuccesses,
} from './reads.ts'
import { openTables } from './schema.ts'
import { insertEntry, removeEntries, replaceEntry } from './writes.ts'

export { capacitorDriver, d1Driver, durableObjectDriver, expoDriver, libsqlDriver } from './drivers.ts'
export type { SqlDriver, SqlValue } from './database.ts'

/**
 * Creates a journal in an SQLite database. The first call creates three tables whose names start with `billonce_`. Any
 * number of processes can share them. A write counts as durable once the driver's `run` resolves.
 *
 * A statement that fails without a response is retried for a few seconds, and takes effect once. `close()` leaves the
 * database open.
 *
 * @param driver an adapter such as `d1Driver(env.DB)`, or your own. Test your own with `storeSuite`
 * @throws {InvalidInputError} `driver` lacks `all` or `run`
 * @example
 * const billing = createBillingClient({ ...options, journal: sqlJournal(d1Driver(env.DB)) })
 */
export function sqlJournal(driver: SqlDriver): JournalStore {
  const isDriver = typeof driver?.all === 'function' && typeof driver.run === 'function'
  mustBe(isDriver, 'driver', 'an adapter, such as d1Driver(env.DB) or libsqlDriver(client)')
  const database = new Database(driver)
  const { use, close } = createSession(() => openTables(database))
  const select = (where: string, ...values: SqlValue[]) =>
    use(async () => (await selectRows(database, where, values)).map(decodeRow))

  return {
    durable: true,
    get owner() {
      return getRandomOwner()
    },
    insert: (entry, seen) => use(() => insertEntry(database, entry, seen)),
    replace: (entry) => use(() => replaceEntry(database, entry)),
    remove: (entries) => use(() => removeEntries(database, entries)),
    get: async (endpoint, key) => (await select('key = ? AND endpoint = ?', key, endpoint))[0],
    getByKey: (key) => select('key = ?', key),
    history: ({ operationId, kind, scope }) =>
      select('operation_id = ? AND kind = ? AND scope = ?', operationId, kind, scope),
    listDeliverable: ({ endpoint, scope }, limit, after) =>
      use(() =>
        selectPage(database, buildSelection({ endpoint, scope, states: ['pending', 'sending'] }), limit, after),
      ),
    list: (filter, limit, after) => use(() => selectPage(database, buildSelection(filter), limit, after)),
    listNewest: (filter, limit, after) => use(() => selectPage(database, buildSelection(filter), limit, after, 'DESC')),
    listUnhandled: (endpointScope, limit, after) =>
      use(() => selectPage(database, buildSelection({ ...endpointScope, unhandled: true }), limit, after)),
    listSuccesses: (filter, limit) => use(() => selectSuccesses(database, filter, limit)),
    listPrunable: (endpointScope, due, limit, after) =>
      use(() => selectPrunable(database, endpointScope, due, limit, after)),
    listPrunableScopes: (endpoint, due) => use(() => selectPrunableScopes(database, endpoint, due)),
    countByState: (filter) => use(() => countByState(database, buildSelection(filter))),
    countOpen: () =>
      use(async () => {
        const rows = await database.read(`SELECT endpoint, scope, state, count(*) AS count
          FROM billonce_entries INDEXED BY billonce_open WHERE ${IS_OPEN} GROUP BY endpoint, scope, state`)
        // These columns are always written from a valid entry.
        return rows.map(
          ({ endpoint, scope, state, count }) => ({ endpoint, scope, state, count: Number(count) }) as OpenCount,
        )
      }),
    knowsSinceMs: (kind) =>
      use(async (sinceMs) => {
        const [row] = await database.read('SELECT named_at_ms FROM billonce_forgotten WHERE kind = ?', [kind])
        return Math.max(sinceMs, Number(row?.['named_at_ms'] ?? 0))
      }),
    isGone: () => use(() => Promise.resolve(false)),
    close,
  }
}
