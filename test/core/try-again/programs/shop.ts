/** A process on a shared PostgreSQL journal. It pays the order in each message, and responds with the outcome. */
import { createBillingClient } from 'billonce'
import { postgresJournal } from 'billonce/postgres'
import pg from 'pg'
import { createDialect, withCard } from '../server.ts'

const [connectionString, baseUrl = ''] = process.argv.slice(2)
const journal = postgresJournal({ pool: new pg.Pool({ connectionString }), schema: 'billonce' })
const billing = createBillingClient({ baseUrl, scope: 'shop/test', journal, dialect: createDialect() })

process.on('message', ({ operationId, token }: { operationId: string; token: string }) => {
  void billing
    .charge(withCard(token), { operationId, tryAgain: true })
    .catch(String)
    .then((outcome) => process.send?.(outcome))
})
