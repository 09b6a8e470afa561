/** Charges twice on SQLite while `setImmediate` does nothing, as under fake timers, and prints the statuses. */
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'

const [baseUrl = '', path = ''] = process.argv.slice(2)
setTimeout(() => process.exit(1), 20_000).unref()
Object.assign(globalThis, { setImmediate: () => ({ ref() {}, unref() {} }) })
const billing = createBillingClient({ baseUrl, scope: 'a', journal: sqliteJournal({ path }) })
const calls = ['order-1', 'order-2'].map((operationId) =>
  billing.charge({ amount: 450, currency: 'eur' }, { operationId }),
)
console.log(JSON.stringify((await Promise.all(calls)).map(({ status }) => status)))
await billing.close()
