import { sqlJournal } from 'billonce/stores/sql'
import type { SqlDriver } from 'billonce/stores/sql'
import type { StoreLocation } from 'billonce/testing'

/** A location for the store suite in the driver's database. Disposing of it drops the journal's tables. */
export function createSqlPlace(driver: SqlDriver): StoreLocation {
  return {
    keeps: true,
    open: () => sqlJournal(driver),
    async editText({ key, endpoint }, edit) {
      const where = 'WHERE key = ? AND endpoint = ?'
      const [row] = await driver.all(`SELECT entry FROM billonce_entries ${where}`, [key, endpoint])
      const text = edit((row as { entry: string }).entry)
      await driver.run(`UPDATE billonce_entries SET entry = ? ${where}`, [text, key, endpoint])
    },
    async dispose() {
      for (const table of ['journal', 'entries', 'forgotten'])
        await driver.run(`DROP TABLE IF EXISTS billonce_${table}`, [])
    },
  }
}
