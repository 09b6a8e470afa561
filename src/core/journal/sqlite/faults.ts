/** Turns errors of SQLite and of the system into faults of the journal, with their messages. */
import type { JournalFault } from '../../errors.ts'
import { FILE_FORMAT } from './schema.ts'
import type { Answer, ThreadSettings } from './protocol.ts'

/** An error of ours has a `fault`, one of SQLite an `errcode`, one of the system a `code`. */
export type Failure = Error & { fault?: JournalFault; errcode?: number; code?: string }

const BUSY = 5
const PROTOCOL = 15

export function failure(fault: JournalFault, message: string): Failure {
  return Object.assign(new Error(message), { fault })
}

export function damaged(path: string, what: string): Failure {
  return failure(
    'damaged',
    `The journal ${path} is damaged (${what}). It was left unchanged. Keep it: it may hold what was sent.`,
  )
}

export function newerFormat(path: string, format: number): Failure {
  return failure(
    'newer-format',
    `The journal ${path} has format ${format}, of a newer version of billonce. This version reads up to ${FILE_FORMAT}. The file was left unchanged. Update billonce.`,
  )
}

export function unconfirmed(path: string): Failure {
  return failure(
    'unavailable',
    `The journal ${path} is a backup. Its open entries may have been sent since it was made, so it sends nothing until a person has checked them. To begin, run billonce confirm-backup with this path as --journal.`,
  )
}

export function isBusy(error: unknown): boolean {
  const { errcode } = error as Failure
  // SQLite gives up with PROTOCOL when many processes race for the WAL.
  return errcode !== undefined && [BUSY, PROTOCOL].includes(errcode & 0xff)
}

export function isMissing(error: unknown): boolean {
  return (error as Failure).code === 'ENOENT'
}

export function isThere(error: unknown): boolean {
  return (error as Failure).code === 'EEXIST'
}

/** The answer to a task that failed. */
export function failed(id: number, error: unknown, { path, busyTimeoutMs }: ThreadSettings): Answer {
  const { fault: own, errcode, code, message } = error as Failure
  if (own !== undefined) return { id, fault: own, message, detail: null }
  // Messages of system errors already begin with their code.
  const detail = errcode === undefined ? message : `SQLite error ${errcode}: ${message}`
  const fault = faultOf(errcode, code)
  const answer = (text: string): Answer => ({ id, fault, message: text, detail })
  switch (fault) {
    case 'damaged':
      return answer(damaged(path, message).message)
    case 'full':
      return answer(`There is no space left for the journal ${path}. Free some, then call again.`)
    case 'timeout':
      return answer(`The journal ${path} was locked by another process for more than ${busyTimeoutMs} ms.`)
    default:
      return answer(
        `The journal ${path} cannot be used (${detail}). This user must be able to write the file and its folder, on a disk that outlives the process. Name another path with sqliteJournal({ path }) or BILLONCE_JOURNAL, or keep the journal in PostgreSQL (billonce/postgres). If a journal exists already, move it to the new place: it knows what was sent.`,
      )
  }
}

/** Uses SQLite's result code, whose low byte is the kind of error, or the code of a system error. */
export function faultOf(errcode: number | undefined, code: string | undefined): JournalFault {
  if (errcode === undefined) return code === 'ENOSPC' || code === 'EDQUOT' ? 'full' : 'unavailable'
  // CORRUPT, NOTADB; IOERR_SHORT_READ, IOERR_CORRUPTFS
  if ([11, 26].includes(errcode & 0xff) || [522, 8458].includes(errcode)) return 'damaged'
  // FULL; IOERR_SHMSIZE, which means the same for the file beside a WAL
  if ((errcode & 0xff) === 13 || errcode === 4874) return 'full'
  return [BUSY, PROTOCOL].includes(errcode & 0xff) ? 'timeout' : 'unavailable'
}
