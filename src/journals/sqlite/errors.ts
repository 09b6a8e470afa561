/** Maps SQLite and system errors to the `fault` codes and messages of `JournalUnavailableError`. */
import type { JournalFault } from '../../core/errors.ts'
import { FILE_FORMAT } from './schema.ts'
import type { TaskResult, ThreadSettings } from './protocol.ts'

/** Our own errors have `fault`, SQLite errors have `errcode`, and system errors have `code`. */
export type ThreadError = Error & { fault?: JournalFault; errcode?: number; code?: string; isOpenFailure?: boolean }

const SQLITE_BUSY = 5
const SQLITE_PROTOCOL = 15

export function threadError(fault: JournalFault, message: string): ThreadError {
  return Object.assign(new Error(message), { fault })
}

export function damagedFileError(path: string, detail: string): ThreadError {
  return threadError(
    'damaged',
    `The journal ${path} is damaged (${detail}). It was left unchanged. Keep it: it may hold what was sent. Follow "A lost or restored journal" in billonce/docs/production/runbooks.md.`,
  )
}

export function newerFormatError(path: string, format: number): ThreadError {
  return threadError(
    'newer-format',
    `The journal ${path} has format ${format}, of a newer version of billonce. This version reads up to ${FILE_FORMAT}. The file was left unchanged. Update billonce.`,
  )
}

export function unconfirmedBackupError(path: string): ThreadError {
  return threadError(
    'unavailable',
    `The journal ${path} is a backup. Its open entries may have been sent since it was made, so it sends nothing until you have checked them. To begin, run billonce confirm-backup with this path as --journal.`,
  )
}

/** @param isSaved whether the WAL's commits could still be copied into the main file */
export function deletedWalError(path: string, isSaved: boolean): ThreadError {
  const next = isSaved
    ? 'Its entries were saved. Stop every process that uses the journal, and start them again.'
    : 'The latest entries may be lost. Stop every process that uses the journal, and follow "A lost or restored journal" in billonce/docs/production/runbooks.md.'
  return threadError(
    'unavailable',
    `The file ${path}-wal is part of the journal, and was deleted while it was in use. ${next}`,
  )
}

export function isBusy(error: unknown): boolean {
  const { errcode } = error as ThreadError
  // SQLite returns SQLITE_PROTOCOL when many processes race for the WAL.
  return errcode !== undefined && [SQLITE_BUSY, SQLITE_PROTOCOL].includes(errcode & 0xff)
}

export function isNotFoundError(error: unknown): boolean {
  return (error as ThreadError).code === 'ENOENT'
}

export function isExistsError(error: unknown): boolean {
  return (error as ThreadError).code === 'EEXIST'
}

/** Builds the message that reports a failed task to the main thread. */
export function toErrorResponse(id: number, error: unknown, { path, busyTimeoutMs }: ThreadSettings): TaskResult {
  const { fault: knownFault, errcode, code, message, isOpenFailure = false } = error as ThreadError
  if (knownFault !== undefined) return { id, fault: knownFault, message, detail: null, isOpenFailure }

  // Messages of system errors already begin with their code.
  const detail = errcode === undefined ? message : `SQLite error ${errcode}: ${message}`
  const fault = toFault(errcode, code)
  const toResult = (text: string): TaskResult => ({ id, fault, message: text, detail, isOpenFailure })

  switch (fault) {
    case 'damaged':
      return toResult(damagedFileError(path, message).message)
    case 'full':
      return toResult(`There is no space left for the journal ${path}. Free some, then call again.`)
    case 'timeout':
      return toResult(
        `The journal ${path} was locked by another process for more than ${busyTimeoutMs} ms. Call again, or raise busyTimeoutMs.`,
      )
    default:
      return toResult(
        `The journal ${path} cannot be used (${detail}). This user must be able to write the file and its folder, on a disk that outlives the process. Set another path with sqliteJournal({ path }) or BILLONCE_JOURNAL, or keep the journal in PostgreSQL (billonce/postgres). If a journal exists already, stop its processes, and move it there with its -wal file: they record what was sent.`,
      )
  }
}

/** Maps a system error code or an SQLite extended result code, whose low byte is the primary code, to a fault. */
export function toFault(errcode: number | undefined, code: string | undefined): JournalFault {
  if (errcode === undefined) return code === 'ENOSPC' || code === 'EDQUOT' ? 'full' : 'unavailable'
  // 11 is SQLITE_CORRUPT, 26 is SQLITE_NOTADB, 522 is SQLITE_IOERR_SHORT_READ and 8458 is SQLITE_IOERR_CORRUPTFS.
  if ([11, 26].includes(errcode & 0xff) || [522, 8458].includes(errcode)) return 'damaged'
  // 13 is SQLITE_FULL. 4874 is SQLITE_IOERR_SHMSIZE, which means that there is no space for the -shm file.
  if ((errcode & 0xff) === 13 || errcode === 4874) return 'full'
  return [SQLITE_BUSY, SQLITE_PROTOCOL].includes(errcode & 0xff) ? 'timeout' : 'unavailable'
}
