/** Creates a journal file atomically. */
import {
  closeSync,
  constants,
  copyFileSync,
  existsSync,
  fsyncSync,
  linkSync,
  mkdirSync,
  openSync,
  statSync,
  unlinkSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import type { DatabaseSync } from 'node:sqlite'
import { assertLocalFileSystem, assertSafePermissions } from './file-checks.ts'
import { damagedFileError, isExistsError } from './errors.ts'
import type { ThreadError } from './errors.ts'
import { TRIAL_MARK } from '../trial-mark.ts'
import type { ThreadSettings } from './protocol.ts'
import { APPLICATION_ID, FILE_FORMAT, SCHEMA } from './schema.ts'

/**
 * Error codes of file systems without hard links. exFAT on Windows gives EISDIR
 * (https://github.com/nodejs/node/issues/65817).
 */
const NO_HARD_LINK_CODES = ['EPERM', 'ENOTSUP', 'EOPNOTSUPP', 'ENOSYS', 'EMLINK', 'EISDIR']

/**
 * Builds the file under a temporary name and then hard-links it into place, so a crash leaves either a complete journal
 * or none. If another process wins the race, the link fails and that process's file is used.
 *
 * @param bornAtMs the creation time, which `knowsSinceMs` reports
 */
export function createFile(Database: typeof DatabaseSync, settings: ThreadSettings, bornAtMs: number): void {
  const { path, isNamed, isTrial } = settings
  const folder = dirname(path)
  const created = makeFolder(folder)
  assertLocalFileSystem(settings)
  assertSafePermissions(settings, path)
  if (!isNamed) {
    // The default folder is usually inside a Git checkout, and the journal must not be committed.
    ignoreExists(() => writeFileSync(join(folder, '.gitignore'), '*\n', { flag: 'wx', mode: 0o600 }))
  }

  const leftover = ['-wal', '-journal'].find((end) => statSync(path + end, { throwIfNoEntry: false })?.size)
  if (leftover !== undefined && !existsSync(path))
    throw damagedFileError(path, `it is gone, but ${path}${leftover} is there`)

  // The mark comes first, so that a crash leaves no trial journal without it.
  if (isTrial) ignoreExists(() => writeFileSync(path + TRIAL_MARK, '', { flag: 'wx', mode: 0o600 }))

  const draft = `${path}.${Math.random().toString(36).slice(2)}.new`
  closeSync(openSync(draft, 'wx', 0o600))
  try {
    createSchema(new Database(draft), bornAtMs)
    ignoreExists(() => linkOrCopy(draft, path))
  } finally {
    removeDraft(draft)
  }

  for (const directory of [folder, ...created.map((child) => dirname(child))]) syncFolder(directory)
}

function createSchema(db: DatabaseSync, bornAtMs: number): void {
  try {
    db.exec(`
      PRAGMA synchronous = FULL;
      PRAGMA fullfsync = ON;
      BEGIN IMMEDIATE;
      PRAGMA application_id = ${APPLICATION_ID};
      PRAGMA user_version = ${FILE_FORMAT};
      ${SCHEMA}
      INSERT INTO journal VALUES (${Math.floor(bornAtMs)});
      COMMIT;
      PRAGMA journal_mode = WAL;`)
  } finally {
    db.close()
  }
}

/**
 * Creates a folder and its parents. Avoids `recursive: true`, which loops forever on a file system that reports an
 * existing parent as missing, such as /proc.
 *
 * @returns the folders that were created
 */
function makeFolder(folder: string): readonly string[] {
  const missing: string[] = []
  for (
    let directory = folder;
    !existsSync(directory) && directory !== dirname(directory);
    directory = dirname(directory)
  )
    missing.push(directory)
  for (const directory of missing.toReversed()) ignoreExists(() => mkdirSync(directory, 0o700))
  return missing
}

/**
 * Publishes a finished file under its final path.
 *
 * @throws with code EEXIST if the path exists
 */
export function linkOrCopy(draft: string, path: string): void {
  try {
    linkSync(draft, path)
  } catch (error) {
    // Without hard links, fall back to an exclusive copy. It also fails if the path exists, but is not atomic.
    if (!NO_HARD_LINK_CODES.includes((error as ThreadError).code ?? '')) throw error
    copyFileSync(draft, path, constants.COPYFILE_EXCL)
    syncFile(path)
  }
}

/** Removes a draft and the files that SQLite keeps beside it. */
export function removeDraft(draft: string): void {
  for (const end of ['', '-wal', '-shm', '-journal']) if (existsSync(draft + end)) unlinkSync(draft + end)
}

function ignoreExists(make: () => void): void {
  try {
    make()
  } catch (error) {
    if (!isExistsError(error)) throw error
  }
}

/** A new directory entry is only durable after an fsync of its folder. Windows cannot open or sync folders. */
export function syncFolder(folder: string): void {
  if (process.platform !== 'win32') syncFile(folder, 'r')
}

/**
 * Runs fsync on a file. Do not use it on an open database: closing the descriptor releases this process's SQLite locks
 * on that file.
 */
export function syncFile(path: string, flags = 'r+'): void {
  const handle = openSync(path, flags)
  try {
    fsyncSync(handle)
  } finally {
    closeSync(handle)
  }
}
