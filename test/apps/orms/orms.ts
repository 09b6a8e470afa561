/** Each ORM on a pool of one connection, for test/journals/postgres/orms/apps.test.ts. That test writes the two files from the docs. */
import { PrismaPg } from '@prisma/adapter-pg'
import { kyselyAdapter, prismaAdapter } from 'billonce/postgres'
import type { OrmAdapter } from 'billonce/postgres'
import knex from 'knex'
import { CamelCasePlugin, CompiledQuery, Kysely, ParseJSONResultsPlugin, PostgresDialect, sql } from 'kysely'
import pg from 'pg'
import { DataSource } from 'typeorm'
import { knexAdapter } from './docs-knex.ts'
import { typeOrmAdapter } from './docs-typeorm.ts'
import { PrismaClient } from './generated/client.ts'

interface Members<Tx> {
  readonly root: unknown
  grant(transaction: Tx, id: string): PromiseLike<unknown>
  nest(transaction: Tx, work: (nested: Tx) => Promise<void>): PromiseLike<unknown>
  close(): PromiseLike<unknown>
}

function defineOrm<Tx>(adapter: OrmAdapter<Tx>, members: Members<Tx>) {
  return { adapter, ...members }
}

export function connectPrisma(connectionString: string) {
  const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString, max: 1 }) })
  return defineOrm(prismaAdapter(prisma), {
    root: prisma,
    grant: (tx, id) => tx.grant.create({ data: { id } }),
    nest: (tx, work) => tx.$transaction(work),
    close: () => prisma.$disconnect(),
  })
}

export function connectKysely(connectionString: string) {
  const pool = new pg.Pool({ connectionString, max: 1 })
  pool.on('connect', (connection) => connection.on('error', () => {}))
  pool.on('error', () => {})
  const db = new Kysely<{ grants: { id: string } }>({
    dialect: new PostgresDialect({ pool }),
    plugins: [new CamelCasePlugin(), new ParseJSONResultsPlugin()],
  })
  return defineOrm(kyselyAdapter(db, CompiledQuery), {
    root: db,
    grant: (tx, id) => tx.insertInto('grants').values({ id }).execute(),
    // Kysely has savepoints only on a controlled transaction.
    async nest(tx, work) {
      await sql`SAVEPOINT nested`.execute(tx)
      await work(tx).catch(async (error: unknown) => {
        await sql`ROLLBACK TO nested`.execute(tx)
        throw error
      })
    },
    close: () => db.destroy(),
  })
}

export function connectKnex(connection: string) {
  const db = knex({ client: 'pg', connection, pool: { min: 0, max: 1 } })
  return defineOrm(knexAdapter(db), {
    root: db,
    grant: (tx, id) => tx('grants').insert({ id }),
    nest: (tx, work) => tx.transaction(work),
    close: () => db.destroy(),
  })
}

export async function connectTypeOrm(url: string) {
  const source = await new DataSource({ type: 'postgres', url, poolSize: 1 }).initialize()
  return defineOrm(typeOrmAdapter(source), {
    root: source.manager,
    grant: (tx, id) => tx.createQueryBuilder().insert().into('grants', ['id']).values({ id }).execute(),
    nest: (tx, work) => tx.transaction(work),
    close: () => source.destroy(),
  })
}
