/** The command line's errors and exit codes. */
import { formatDuration } from './output/format.ts'

/** The exit codes. Keep the list in the help (program.ts) in sync. */
export const EXIT = {
  ok: 0,
  /** The command finished, but an entry needs attention or is still waiting. */
  attention: 1,
  usage: 2,
  journal: 3,
  notFound: 4,
  refused: 5,
  /** 128 + SIGINT, as in shells. */
  interrupted: 130,
} as const

export type ExitCode = (typeof EXIT)[keyof typeof EXIT]

/** An expected error, which is printed without a stack trace. */
export class CliError extends Error {
  override readonly name = 'CliError'
  readonly exitCode: ExitCode
  /** A stable code for scripts, like the `code` of the library's errors. */
  readonly code: string
  /** Data for scripts, such as the candidates of an ambiguous reference. */
  readonly details: Readonly<Record<string, unknown>>

  constructor(exitCode: ExitCode, code: string, message: string, details: Readonly<Record<string, unknown>> = {}) {
    super(message)
    this.exitCode = exitCode
    this.code = code
    this.details = details
  }
}

export function usageError(message: string, details: Readonly<Record<string, unknown>> = {}): CliError {
  return new CliError(EXIT.usage, 'ERR_USAGE', message, details)
}

export function getErrorMessage(error: unknown): string {
  return error instanceof Error ? error.message : String(error)
}

/**
 * Exit codes for the library's errors. They are matched by `code` instead of `instanceof`, because a config module may
 * load its own copy of billonce.
 */
const EXIT_BY_CODE: Readonly<Record<string, ExitCode>> = {
  ERR_INVALID_INPUT: EXIT.usage,
  ERR_AMBIGUOUS_REFERENCE: EXIT.usage,
  ERR_JOURNAL_UNAVAILABLE: EXIT.journal,
  ERR_NOT_FOUND: EXIT.notFound,
  ERR_EVIDENCE_REFUSED: EXIT.refused,
  ERR_NOT_CANCELABLE: EXIT.refused,
  ERR_REVISION_REFUSED: EXIT.refused,
  ERR_OPERATION_CONFLICT: EXIT.refused,
  ERR_BACKPRESSURE: EXIT.refused,
  ERR_CLIENT_CLOSED: EXIT.interrupted,
  ERR_DELIVERY_ABORTED: EXIT.interrupted,
}

export interface CliFailure {
  readonly exitCode: ExitCode
  readonly code: string
  readonly message: string
  readonly details: Readonly<Record<string, unknown>>
}

/** Maps an error to its exit code and message. Returns `undefined` for an unexpected error. */
export function toCliFailure(error: unknown): CliFailure | undefined {
  if (error instanceof CliError) return error
  if (!(error instanceof Error) || !('code' in error) || typeof error.code !== 'string') return undefined
  const exitCode = EXIT_BY_CODE[error.code]
  if (exitCode === undefined) return undefined

  const details: Record<string, unknown> = {}
  for (const name of ['fault', 'reason', 'retryAfterMs', 'field', 'entry'] as const) {
    const value: unknown = (error as unknown as Record<string, unknown>)[name]
    if (value !== undefined) details[name] = value
  }

  const { retryAfterMs } = details
  const again = typeof retryAfterMs === 'number' ? ` Try again in ${formatDuration(retryAfterMs + 999)}.` : ''
  return { exitCode, code: error.code, message: `${error.message}${again}`, details }
}
