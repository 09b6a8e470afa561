/** Compiled, never run: the callbacks get each ORM's own transaction type without an annotation. */
import { createInbox } from 'billonce/inbox'
import { kyselyAdapter, prismaAdapter } from 'billonce/postgres'
import type { PostgresPool } from 'billonce/postgres'
import { stripePayments } from 'billonce/stripe'
import { CompiledQuery } from 'kysely'
import type { Kysely } from 'kysely'
import type { PrismaClient } from './generated/client.ts'

declare const prisma: PrismaClient
declare const kysely: Kysely<{ grants: { id: string } }>
declare const pool: PostgresPool
const shop = { scope: 'shop', secretKey: 'sk_test_1', returnUrl: 'https://shop.example', order: () => undefined }

stripePayments({
  ...shop,
  ormAdapter: prismaAdapter(prisma),
  onPaid: (id, _payment, tx) => tx.grant.create({ data: { id } }),
  // @ts-expect-error -- no such model
  onFailed: (id, _code, tx) => tx.missing.create({ data: { id } }),
})

const extended = prisma.$extends({ model: { grant: { describe: () => 'a grant' } } })
stripePayments({
  ...shop,
  ormAdapter: prismaAdapter(extended),
  onPaid: (_id, _payment, tx) => tx.grant.describe(),
  // @ts-expect-error -- no such method
  onFailed: (_id, _code, tx) => tx.grant.missing(),
})

const inbox = createInbox({ pool, ormAdapter: kyselyAdapter(kysely, CompiledQuery) })
await inbox.once(new Request(shop.returnUrl), { account: 'ada' }, async ({ key, db }) => {
  // @ts-expect-error -- no such table
  db.insertInto('missing')
  return await db.insertInto('grants').values({ id: key }).returning('id').executeTakeFirst()
})
