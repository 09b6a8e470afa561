/** Fakes of the phones' SQLite libraries, on `node:sqlite`. They check the adapters, and prove nothing about a phone. */
import type { DatabaseSync } from 'node:sqlite'
import type { capacitorDriver, expoDriver } from 'billonce/stores/sql'

/** Like expo-sqlite, it runs each statement on one connection, and opens no transaction. */
export function createFakeExpo(database: DatabaseSync): Parameters<typeof expoDriver>[0] {
  return {
    getAllAsync: async (sql, values) => database.prepare(sql).all(...values),
    runAsync: async (sql, values) => ({ changes: Number(database.prepare(sql).run(...values).changes) }),
  }
}

/** Like `@capacitor-community/sqlite` 8.1, it wraps `run` in a transaction, but not `query`. */
export function createFakeCapacitor(database: DatabaseSync): Parameters<typeof capacitorDriver>[0] {
  return {
    query: async (sql, values) => ({ values: database.prepare(sql).all(...values) }),
    async run(sql, values) {
      database.exec('BEGIN')
      try {
        const changes = Number(database.prepare(sql).run(...values).changes)
        database.exec('COMMIT')
        return { changes: { changes } }
      } catch (error) {
        database.exec('ROLLBACK')
        throw error
      }
    },
  }
}
