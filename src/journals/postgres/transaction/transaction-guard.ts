/**
 * Keeps the user's callback from ending a transaction that billonce opened. The callback may still throw after an early
 * COMMIT. It would then already be recorded as done, or its writes would be stored without their idempotency key.
 */
import type { PostgresClient } from '../connection/pool.ts'

const TRANSACTION_WORDS = /\b(?:begin|start|commit|end|abort|prepare|rollback)\b/i
/** A quoted string or identifier, a comment, or a semicolon (https://www.postgresql.org/docs/current/sql-syntax-lexical.html). */
const TOKENS = /\bE'(?:[^'\\]|\\.)*'|'[^']*'|"[^"]*"|(?<![\w$])(\$(?:[a-z_]\w*)?\$).*?\1|--[^\n]*|\/\*.*?\*\/|;/gis
/**
 * Matches a statement that begins or ends a transaction, but not `ROLLBACK TO SAVEPOINT`. SQL block comments can nest
 * and `TOKENS` stops at the inner one's end, so the rest of an outer comment is allowed before the keyword.
 */
const TRANSACTION_STATEMENT =
  /^(?:[^'"$]*\*\/)?\s*(begin|start\s+transaction|commit|end|abort|prepare\s+transaction|rollback(?!\s+(?:(?:work|transaction)\s+)?to\b))\b(?:\s+(?:work|transaction)\b)?(.*)/is
const SAVEPOINT = 'SAVEPOINT billonce_nested'

/**
 * Wraps the client that the user's callback gets, so that the callback cannot end our transaction.
 *
 * @param nested how to handle a BEGIN … COMMIT from the callback, such as an ORM's `transaction()` sends. `savepoint`
 *   turns it into a savepoint, which can be rolled back alone and commits with our transaction. `reject` fails the
 *   query.
 */
export function guardTransaction(client: PostgresClient, nested: 'savepoint' | 'reject'): PostgresClient {
  let depth = 0
  const rewrite = (statement: string): string => {
    const [, keyword, rest = ''] = TRANSACTION_STATEMENT.exec(statement) ?? []
    if (keyword === undefined) return statement

    const options = rest.trim()
    if (nested === 'savepoint' && /^(?:begin|start)/i.test(keyword)) {
      depth += 1
      // PostgreSQL rejects an isolation level that the outer transaction does not have.
      return options === '' ? SAVEPOINT : `${SAVEPOINT}; SET TRANSACTION ${options}`
    }

    if (depth > 0 && options === '') {
      depth -= 1
      return /^(?:commit|end)/i.test(keyword)
        ? `RELEASE ${SAVEPOINT}`
        : `ROLLBACK TO ${SAVEPOINT}; RELEASE ${SAVEPOINT}`
    }

    throw new Error(
      `${keyword.toUpperCase()} is not allowed here: billonce commits your writes in one transaction with its own. Use SAVEPOINT to roll back a part.`,
    )
  }

  const guard = (sql: string): string => {
    if (!TRANSACTION_WORDS.test(sql)) return sql
    const statements = splitStatements(sql)
    const rewritten = statements.map(rewrite)
    return rewritten.some((statement, index) => statement !== statements[index]) ? rewritten.join(';') : sql
  }

  // Not async: for a cursor or a stream, `pg` returns that object instead of a promise.
  const query = (first: string | { readonly text?: string }, ...more: unknown[]): unknown => {
    const sql = typeof first === 'string' ? first : (first.text ?? '')
    let text: string
    try {
      text = guard(sql)
    } catch (error) {
      return Promise.reject(error)
    }

    const config = text === sql ? first : typeof first === 'string' ? text : { ...first, text, name: undefined }
    return (client.query as (...all: unknown[]) => unknown).call(client, config, ...more)
  }

  return new Proxy(client, {
    get(target, name) {
      if (name === 'query') return query
      const value: unknown = Reflect.get(target, name)
      return typeof value === 'function' ? value.bind(target) : value
    },
  })
}

/** The statements of an SQL string, without its comments. */
function splitStatements(sql: string): string[] {
  // PostgreSQL does not allow a NUL character in a query, so it is a safe marker for the end of a statement.
  const marked = sql.replaceAll(TOKENS, (token) => (token === ';' ? '\0' : /^(?:--|\/\*)/.test(token) ? ' ' : token))
  return marked.split('\0')
}
