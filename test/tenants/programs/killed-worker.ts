/** Starts a request for one tenant, counts usage for another, and is killed. The argument is a file or a database URL. */
import { meter } from 'billonce/meter'
import { postgresJournal } from 'billonce/postgres'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createTenants } from 'billonce/tenants'
import pg from 'pg'

const [path = ''] = process.argv.slice(2)
const tenants = createTenants({
  baseUrl: 'https://billing.test/',
  journal: path.startsWith('postgres')
    ? postgresJournal({ pool: new pg.Pool({ connectionString: path }) })
    : sqliteJournal({ path }),
  credentials: ({ scope }) => ({ scope, headers: {} }),
  fetch: () => new Promise(() => process.kill(process.pid, 'SIGKILL')),
})
await meter(tenants.client('counting'), 'tokens', { customer: 'counting', flushEveryMs: 1000 }).add(19)
await tenants
  .client('sending')
  .recordUsage({ meter: 'tokens', quantity: 9, customer: 'sending' }, { operationId: 'job-1' })
