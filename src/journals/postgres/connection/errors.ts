/** Maps driver and PostgreSQL errors to the `fault` codes of `JournalUnavailableError`. */
import { JournalUnavailableError } from '../../../core/errors.ts'
import type { JournalFault } from '../../../core/errors.ts'

export interface Failure {
  /**
   * - `broken`: the connection failed, and the statement may or may not have run.
   * - `busy`: it failed on lock contention and can be retried.
   * - `known`: one of our own errors.
   * - `other`: the server rejected the statement.
   */
  readonly kind: 'broken' | 'busy' | 'known' | 'other'
  readonly isConnectionLost: boolean
  /** `true` if `kind` is `broken`, but the server's error code proves that the statement did not run. */
  readonly isNotExecuted: boolean
  readonly fault: JournalFault
  readonly message: string
  readonly cause: unknown
}

const SEE_REPAIR = 'See "Repair a journal" in billonce/docs/production/runbooks.md.'
const MOVE_BACK_OR_RESTORE = `Stop every process, because a restart can create an empty journal. If it was renamed or moved, move it back. Restore it only if it was dropped. ${SEE_REPAIR}`

/** A process that starts after its tables were renamed or dropped cannot tell that from a first start. */
export const UNLESS_TABLES_EXISTED: string = `If the tables have existed before, do not create empty ones. ${SEE_REPAIR}`

/** Keyed by SQLSTATE code or class (PostgreSQL manual, Appendix A). A full code takes precedence over its class. */
const FAULT_BY_SQLSTATE: Readonly<Record<string, readonly [JournalFault, string]>> = {
  '42P01': ['unavailable', `A table of the journal is missing. ${MOVE_BACK_OR_RESTORE}`],
  '3F000': ['unavailable', `The schema of the journal is missing. ${MOVE_BACK_OR_RESTORE}`],
  '42703': ['foreign', 'A table of the journal lacks a column that it should have.'],
  '42501': [
    'unavailable',
    "The database role has no permission for this on the journal's tables. Writes need SELECT, INSERT, UPDATE and DELETE, and USAGE on the schema.",
  ],
  '25006': [
    'unavailable',
    'The database takes no writes: it is a standby or set to read-only. Connect to the primary.',
  ],
  '53100': ['full', 'The disk of the database is full.'],
  '53300': ['unavailable', 'The database has no connection left.'],
  '53': ['unavailable', 'The database has run out of a resource.'],
  '57014': [
    'timeout',
    'The database canceled the statement: it exceeded statement_timeout, or an administrator canceled it.',
  ],
  '25P03': ['timeout', 'The database ended the transaction: it was idle for too long.'],
  '25P04': ['timeout', 'The database ended the transaction: it took too long.'],
  '55P03': ['timeout', 'Another transaction locked the entry for too long.'],
  '40': ['timeout', 'Other transactions changed the same entries again and again.'],
  '25P02': ['unavailable', 'An earlier statement of the transaction failed, so nothing can be written in it.'],
  '28': ['unavailable', 'The database rejected the credentials of this role.'],
  '3D000': ['unavailable', 'There is no such database.'],
  '57P04': ['unavailable', 'The database was dropped.'],
  // Supavisor sends this code when its connection to the server ends (supabase/supavisor, db_handler.ex).
  XX000: ['unavailable', 'The pooler lost its connection to the database, or the database had an internal error.'],
  XX001: ['damaged', 'The database reports damaged data.'],
  XX002: ['damaged', 'The database reports a damaged index.'],
}
/**
 * SQLSTATE codes and classes after which a new connection may work: the current one is lost, or goes to the wrong
 * server, such as a read-only standby.
 */
const CONNECTION_LOST_CODES = [
  '08',
  '57P01',
  '57P02',
  '57P03',
  '57P04',
  '57P05',
  '25P03',
  '25P04',
  '25006',
  '53300',
  'XX000',
]
const NOT_EXECUTED_CODES = ['25006', '53300', '57P03']
const CONTENTION_CODES = ['40001', '40P01', '55P03']

export const NO_CONNECTION = 'The pool gave no connection: they are all in use, or the database is silent.'

/** Classifies a driver error. The server's message is dropped, because it may contain values from the request. */
export function classifyDriverError(error: unknown): Failure {
  if (error instanceof JournalUnavailableError) {
    const { fault, message, cause } = error
    return { kind: 'known', isConnectionLost: false, isNotExecuted: false, fault, message, cause }
  }

  const { code, message } = (typeof error === 'object' && error !== null ? error : {}) as {
    code?: unknown
    message?: unknown
  }
  const state = typeof code === 'string' && /^[0-9A-Z]{5}$/.test(code) && /\d/.test(code) ? code : undefined
  if (state === undefined) {
    // Without an SQLSTATE, the error comes from the network, the pool or the driver.
    const text = typeof message === 'string' ? message : ''
    const cause = new Error(typeof code === 'string' ? `${code}: ${text}` : text)
    return {
      kind: 'broken',
      isConnectionLost: true,
      isNotExecuted: false,
      fault: 'unavailable',
      message: text === 'timeout exceeded when trying to connect' ? NO_CONNECTION : 'The database cannot be reached.',
      cause,
    }
  }

  const matchesAny = (codes: readonly string[]): boolean => codes.some((prefix) => state.startsWith(prefix))
  const [fault, text] = FAULT_BY_SQLSTATE[state] ??
    FAULT_BY_SQLSTATE[state.slice(0, 2)] ?? [
      'unavailable',
      matchesAny(CONNECTION_LOST_CODES)
        ? 'The database ended the connection.'
        : 'The database rejected the statement. The cause has its SQLSTATE.',
    ]
  return {
    kind: matchesAny(CONNECTION_LOST_CODES) ? 'broken' : matchesAny(CONTENTION_CODES) ? 'busy' : 'other',
    isConnectionLost: matchesAny(CONNECTION_LOST_CODES),
    isNotExecuted: matchesAny(NOT_EXECUTED_CODES),
    fault,
    message: text,
    // Set `code` as `pg` does, so that the caller's transaction retry logic recognizes the error.
    cause: Object.assign(new Error(`PostgreSQL error ${state}`), { code: state }),
  }
}

export function failureToError({ fault, message, cause }: Failure, isInDoubt = false): JournalUnavailableError {
  return new JournalUnavailableError(
    isInDoubt ? `${message} It is not known whether an earlier try has written it.` : message,
    { fault, cause },
  )
}

export function staleReadError(): JournalUnavailableError {
  return new JournalUnavailableError(
    "The database returns stale reads: they lack a write that is committed. A query cache such as Hyperdrive's, or a lagging read replica, answers them. Turn that cache off, or connect the journal to the primary.",
    { fault: 'unavailable' },
  )
}
