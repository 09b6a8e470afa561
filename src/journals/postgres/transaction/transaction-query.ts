/** Runs our statements in the user's transaction, and normalizes the results and errors of each driver or ORM. */
import { InvalidInputError } from '../../../core/errors.ts'
import { classifyDriverError, failureToError } from '../connection/errors.ts'
import { preventCaching } from '../connection/pool.ts'
import type { PostgresClient, Query, ResultRow } from '../connection/pool.ts'

/** Where drivers and ORMs keep the details of a failed statement. */
interface QueryError {
  readonly code?: unknown
  readonly originalCode?: unknown
  readonly message?: unknown
  readonly cause?: unknown
  readonly meta?: { readonly code?: unknown; readonly driverAdapterError?: unknown } | null
}

const MAX_ERROR_DEPTH = 5
/** Matches an SQLSTATE. Codes that start with `P1` to `P9` are excluded: they are Prisma's, not PostgreSQL's. */
const SQLSTATE = /^(?!P[1-9])(?=.*\d)[0-9A-Z]{5}$/

/**
 * Returns a function that runs one statement, and throws `JournalUnavailableError` if that fails.
 *
 * @throws {InvalidInputError} `transaction` is not a client
 */
export function createTransactionQuery(transaction: object): Query {
  const client = transaction as PostgresClient
  if (typeof (client as Partial<PostgresClient> | null)?.query !== 'function') throw createUnknownTransactionError()
  return async (statement, values) => {
    const text = preventCaching(statement)
    let result: Partial<Awaited<ReturnType<PostgresClient['query']>>> | undefined
    try {
      result = await (values === undefined ? client.query(text) : client.query(text, values))
    } catch (error) {
      throw failureToError(classifyDriverError(toDriverError(error, text)))
    }
    const rows = result?.rows
    if (!Array.isArray(rows)) throw createUnknownTransactionError()
    return (rows as ResultRow[]).map(restoreColumnNames)
  }
}

function createUnknownTransactionError(): InvalidInputError {
  return new InvalidInputError(
    'transaction',
    "transaction must be a client of pg on which you ran BEGIN. For an ORM's transaction, pass adapter.wrap(transaction), with drizzleAdapter, prismaAdapter, kyselyAdapter or postgresJsAdapter from billonce/postgres. docs/production/postgres.md has adapters for Knex and TypeORM.",
  )
}

/**
 * Restores snake_case column names. An ORM plugin may have renamed `operation_id` to `operationId`, `OperationId` or
 * `operation-id`.
 */
function restoreColumnNames(row: ResultRow): ResultRow {
  const restored = { ...row }
  for (const [name, value] of Object.entries(row))
    restored[name.replaceAll(/(?<=[a-z])(?=[A-Z])|-/g, '_').toLowerCase()] = value
  return restored
}

/** The error and its causes, outermost first. */
function listCauses(error: unknown): QueryError[] {
  const causes: QueryError[] = []
  for (let next = error; typeof next === 'object' && next !== null && causes.length < MAX_ERROR_DEPTH;) {
    const cause: QueryError = next
    causes.push(cause)
    next = cause.cause ?? cause.meta?.driverAdapterError
  }
  return causes
}

/** PostgreSQL's error code, however an ORM has wrapped it. */
export function findSqlState(error: unknown): string | undefined {
  return listCauses(error)
    .flatMap(({ code, originalCode, meta }) => [code, originalCode, meta?.code])
    .find((code): code is string => typeof code === 'string' && SQLSTATE.test(code))
}

/** Drizzle and Knex put the statement and its values into their messages, so those messages are dropped. */
function toDriverError(error: unknown, statement: string): Pick<QueryError, 'code' | 'message'> {
  const sqlState = findSqlState(error)
  if (sqlState !== undefined) return { code: sqlState }
  const { code, message } = listCauses(error).at(-1) ?? {}
  const hasStatement = String(message).includes(statement.slice(0, 12))
  return {
    code: /^P\d{4}$/.test(String(code)) ? `Prisma ${String(code)}` : code,
    message: hasStatement ? 'The statement failed without a response from the database.' : message,
  }
}
