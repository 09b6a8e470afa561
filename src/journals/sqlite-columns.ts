/**
 * The SQL that the journals in sqlite/ and sql/ share. It is outside sqlite/, because the build bundles the worker
 * thread's modules in that folder into one string and deletes their files.
 */
import { OPEN_STATES } from '../core/model/entry/entry.ts'
import type { SuccessFilter } from '../core/journal/store.ts'
import { buildFlaggedConditions, PAID_STATES } from './flagged.ts'
import type { FlaggedConditions } from './flagged.ts'

/** The columns from which an entry is read, in the order of `StoredRow` in sqlite/protocol.ts. */
export const STORED_COLUMNS: readonly string[] = [
  'entry',
  'endpoint',
  'key',
  'version',
  'state',
  'scope',
  'kind',
  'subject',
  'operation_id',
]
export const COLUMNS: string = STORED_COLUMNS.join(', ')

/**
 * The condition of the partial index on open entries. SQLite only uses the index if a query includes this condition. It
 * avoids IN, for which SQLite would fill a temporary table on every write.
 */
export const IS_OPEN: string = `(${OPEN_STATES.map((state) => `state = '${state}'`).join(' OR ')})`

export const FLAGGED: FlaggedConditions = buildFlaggedConditions('instr', 'CAST(prunable_from_ms AS INTEGER)')

/** Builds the condition that drops a flagged payment if it is the only one of its operation. */
export function buildMayAlertCondition(table: string): string {
  const isSame = ['operation_id', 'kind', 'scope', 'subject', 'endpoint'].map(
    (name) => `other.${name} IS ${table}.${name}`,
  )
  return `(${FLAGGED.hasOwnCause} OR EXISTS (SELECT 1 FROM ${table} other
    WHERE ${isSame.join(' AND ')} AND other.id <> ${table}.id AND other.state IN ${PAID_STATES}))`
}

/**
 * Builds a `WITH` clause for `scopes(place, name)`: the scopes of endpoint `?` that have prunable entries, between an
 * empty name and NULL. It jumps through the index from one scope to the next.
 */
export function buildPrunableScopes(table: string, index: string): string {
  const next = `SELECT min(scope) FROM ${table} INDEXED BY ${index}
    WHERE endpoint = place AND scope > name AND prunable_from_ms IS NOT NULL`
  return `WITH RECURSIVE scopes(place, name) AS (SELECT ?, ''
    UNION ALL SELECT place, (${next}) FROM scopes WHERE name IS NOT NULL)`
}

/**
 * Builds the last conditions and the order of `listSuccesses`, for the index of prunable entries. The parameters are the
 * time and the row limit. A contradicted entry is never prunable, so that index lacks it.
 */
export function buildNearestSuccesses(side: SuccessFilter['side']): string {
  const [beyond, direction] = side === 'later' ? ['>=', 'ASC'] : ['<=', 'DESC']
  return `state = 'succeeded' AND prunable_from_ms ${beyond} ? ORDER BY prunable_from_ms ${direction} LIMIT ?`
}
