/** Adapters for ORMs. They import no ORM: each declares the types of the few public methods that it calls. */
import { mustBe } from '../../../core/errors.ts'
import { MAX_TRANSACTION_MS } from './orm-transaction.ts'
import type { OrmAdapter } from './orm-transaction.ts'
import { ignoreCheckedOutErrors } from '../connection/pool.ts'
import { revokeOnFailure } from './revocable-transaction.ts'

/** The part of Drizzle's `sql` that billonce uses. */
export interface DrizzleSql {
  raw(text: string): unknown
  param(value: unknown): unknown
  join(chunks: never[]): unknown
}

/**
 * Connects billonce to Drizzle, on `pg` or postgres.js 4.
 *
 * @param db the result of `drizzle()`
 * @param sql the `sql` export of `drizzle-orm`
 * @throws {InvalidInputError} an argument is not Drizzle's, or `db` uses a single `pg` client instead of a pool
 * @example
 * import { sql } from 'drizzle-orm'
 * import { drizzle } from 'drizzle-orm/node-postgres'
 *
 * const db = drizzle(pool)
 * const ormAdapter = drizzleAdapter(db, sql)
 * const options = { operationId: order.id }
 * await db.transaction((tx) => enqueueIn(billing, ormAdapter.wrap(tx), 'charge', price, options))
 */
export function drizzleAdapter<Tx extends { execute(query: never): PromiseLike<unknown> }>(
  db: { transaction(work: (transaction: Tx) => Promise<void>): PromiseLike<unknown>; readonly $client?: unknown },
  sql: DrizzleSql,
): OrmAdapter<Tx> {
  assertMethod(db, 'transaction', 'db', 'the result of drizzle()')
  assertMethod(sql, 'param', 'sql', "the sql export of 'drizzle-orm'")
  // Detect a single `pg` `Client` by its `escapeIdentifier` method, which a `Pool` does not have.
  mustBe(
    !hasMethod(db.$client, 'escapeIdentifier'),
    'db',
    "Drizzle on a pg Pool. On a single Client, concurrent transactions commit and roll back each other's writes",
  )

  // Drizzle adds no `error` listener to a transaction's connection, so a broken one would crash the process.
  ignoreCheckedOutErrors(db.$client)

  return {
    transaction: (work) => db.transaction((transaction) => revokeOnFailure(transaction, work)),
    wrap(transaction) {
      assertMethod(transaction, 'execute', 'transaction', 'a transaction of Drizzle')
      return {
        async query(text, values = []) {
          // Without `sql.param`, Drizzle would spread an array into a list of parameters.
          const chunks = text
            .split(/\$(\d+)/)
            .map((part, index) => (index % 2 === 0 ? sql.raw(part) : sql.param(values[Number(part) - 1])))
          const result = await transaction.execute(sql.join(chunks as never[]) as never)
          return Array.isArray(result) ? { rows: result } : (result as { rows: unknown[] })
        },
      }
    },
  }
}

/**
 * Connects billonce to Prisma. The transactions that billonce opens for your callbacks time out after 60 seconds,
 * instead of Prisma's default of 5.
 *
 * @param prisma your `PrismaClient`, with or without extensions
 * @throws {InvalidInputError} it is not a `PrismaClient`
 * @example
 * const ormAdapter = prismaAdapter(prisma)
 * const options = { operationId: order.id }
 * await prisma.$transaction((tx) => enqueueIn(billing, ormAdapter.wrap(tx), 'charge', price, options))
 */
export function prismaAdapter<
  Tx extends { $queryRawUnsafe(text: string, ...values: unknown[]): PromiseLike<unknown> },
>(prisma: {
  $transaction(
    work: (transaction: Tx) => Promise<void>,
    options: { maxWait: number; timeout: number },
  ): PromiseLike<unknown>
}): OrmAdapter<Tx> {
  assertMethod(prisma, '$transaction', 'prisma', 'a PrismaClient')
  return {
    rejectsLateQueries: true,
    // Raise both limits, because Prisma's defaults are only 2 seconds for `maxWait` and 5 for `timeout`
    // (https://www.prisma.io/docs/orm/prisma-client/queries/transactions).
    transaction: (work) => prisma.$transaction(work, { maxWait: MAX_TRANSACTION_MS, timeout: MAX_TRANSACTION_MS }),
    wrap(transaction) {
      assertMethod(transaction, '$queryRawUnsafe', 'transaction', 'a transaction of Prisma')
      return {
        query: async (text, values = []) => ({
          rows: (await transaction.$queryRawUnsafe(text, ...values)) as unknown[],
        }),
      }
    },
  }
}

/**
 * Connects billonce to Kysely 0.29 or newer. Your plugins apply to your own queries only.
 *
 * @param db your `Kysely` instance
 * @param compiledQuery the `CompiledQuery` export of `kysely`
 * @throws {InvalidInputError} an argument is not Kysely's
 * @example
 * const ormAdapter = kyselyAdapter(db, CompiledQuery)
 * const options = { operationId: order.id }
 * await db.transaction().execute((tx) => enqueueIn(billing, ormAdapter.wrap(tx), 'charge', price, options))
 */
export function kyselyAdapter<
  Tx extends { withoutPlugins(): { executeQuery(query: never): Promise<{ readonly rows: unknown[] }> } },
>(
  db: { transaction(): { execute(work: (transaction: Tx) => Promise<void>): PromiseLike<unknown> } },
  compiledQuery: { raw(text: string, values?: unknown[]): unknown },
): OrmAdapter<Tx> {
  assertMethod(db, 'transaction', 'db', 'a Kysely instance')
  assertMethod(compiledQuery, 'raw', 'compiledQuery', "the CompiledQuery export of 'kysely'")
  return {
    rejectsLateQueries: true,
    transaction: (work) => db.transaction().execute(work),
    wrap(transaction) {
      assertMethod(transaction, 'withoutPlugins', 'transaction', 'a transaction of Kysely')
      // Bypass the user's plugins: `ParseJSONResultsPlugin` would parse stored entries, which we need as strings.
      const plain = transaction.withoutPlugins()
      return { query: (text, values) => plain.executeQuery(compiledQuery.raw(text, values) as never) }
    },
  }
}

/**
 * Connects billonce to postgres.js 4. Version 3 is unsafe: after a transaction's connection breaks, it can run the
 * remaining statements outside the transaction (https://github.com/porsager/postgres/issues/1155).
 *
 * @param sql the result of `postgres()`
 * @throws {InvalidInputError} it is not the result of `postgres()`
 * @example
 * import postgres from 'postgres'
 *
 * const sql = postgres()
 * const ormAdapter = postgresJsAdapter(sql)
 * const options = { operationId: order.id }
 * await sql.begin((tx) => enqueueIn(billing, ormAdapter.wrap(tx), 'charge', price, options))
 */
export function postgresJsAdapter<Tx extends { unsafe(text: string, values: never[]): PromiseLike<unknown> }>(sql: {
  begin(mode: string, work: (transaction: Tx) => Promise<void>): PromiseLike<unknown>
}): OrmAdapter<Tx> {
  assertMethod(sql, 'begin', 'sql', 'the result of postgres()')
  return {
    rejectsLateQueries: true,
    transaction: (work) => sql.begin('', work),
    wrap(transaction) {
      assertMethod(transaction, 'unsafe', 'transaction', 'a transaction of postgres.js')
      return {
        query: async (text, values = []) => ({
          rows: (await transaction.unsafe(text, values as never[])) as unknown[],
        }),
      }
    },
  }
}

function assertMethod(value: unknown, method: string, field: string, expected: string): void {
  mustBe(hasMethod(value, method), field, expected)
}

function hasMethod(value: unknown, method: string): boolean {
  return typeof (value as Record<string, unknown> | null | undefined)?.[method] === 'function'
}
