/** Prints the alerts of the journal in `BILLONCE_JOURNAL`, as JSON lines. */
import { findAlerts } from 'billonce/admin'
import { sqliteJournal } from 'billonce/stores/sqlite'

const journal = sqliteJournal({ path: process.env['BILLONCE_JOURNAL'] })
for (const alert of await findAlerts(journal, { olderThanMs: 0 })) console.log(JSON.stringify(alert))
await journal.close()
