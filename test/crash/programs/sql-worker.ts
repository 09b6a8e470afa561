/** Charges three orders through `sqlJournal`, and reopens the database's connection after each. */
import { DatabaseSync } from 'node:sqlite'
import { createClient } from '@libsql/client/sqlite3'
import { createBillingClient } from 'billonce'
import { capacitorDriver, expoDriver, libsqlDriver, sqlJournal } from 'billonce/stores/sql'
import type { SqlDriver } from 'billonce/stores/sql'
import { createFakeCapacitor, createFakeExpo } from '../../journals/sql/phone-sqlite.ts'

const [path = '', baseUrl = '', kind] = process.argv.slice(2)

async function open(): Promise<{ driver: SqlDriver; reopen: () => unknown }> {
  if (kind === 'expo' || kind === 'capacitor') {
    const database = new DatabaseSync(path)
    return {
      driver: kind === 'expo' ? expoDriver(createFakeExpo(database)) : capacitorDriver(createFakeCapacitor(database)),
      reopen() {
        database.close()
        database.open()
      },
    }
  }

  const client = createClient({ url: `file:${path}` })
  if (kind === 'shared-libsql') {
    await client.execute('PRAGMA journal_mode = WAL')
    // A query of the application borrows the connection that got the pragma, so the write gets another.
    const batch = client.batch.bind(client)
    client.batch = async (...args) => (await Promise.all([client.execute('SELECT 1'), batch(...args)]))[1]
  }

  return { driver: libsqlDriver(client), reopen: () => client.reconnect() }
}

const { driver, reopen } = await open()
const billing = createBillingClient({ baseUrl, scope: 'shop/test', journal: sqlJournal(driver) })
for (const operationId of ['order-1', 'order-2', 'order-3']) {
  await billing.charge({ amount: 450, currency: 'eur' }, { operationId })
  await reopen()
}
await billing.close()
