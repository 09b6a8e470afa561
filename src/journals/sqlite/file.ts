/**
 * The worker's connection to the SQLite file. Validates the file on open, caches prepared statements, and stops writing
 * if the file is removed or replaced. Reconnects if the process has lost its locks on the file.
 */
import { existsSync, realpathSync, statSync } from 'node:fs'
import type { DatabaseSync, SQLInputValue, StatementSync } from 'node:sqlite'
import {
  assertLocalFileSystem,
  assertNotMountedAlone,
  assertNotTruncated,
  assertSafePermissions,
  identifyFile,
  isWalUsable,
} from './file-checks.ts'
import { createFile, syncFile } from './create-file.ts'
import { damagedFileError, deletedWalError, newerFormatError, threadError, unconfirmedBackupError } from './errors.ts'
import type { ThreadError } from './errors.ts'
import type { ThreadSettings } from './protocol.ts'
import { APPLICATION_ID, BACKUP_FORMAT, FILE_FORMAT, SCHEMA_OBJECTS } from './schema.ts'
import { assertNoDeletedIndex, WalWatch } from './wal-watch.ts'

/**
 * A copy closes the journal's files one after another, and can release a lock again during a reconnect. So reconnect
 * several times, but not forever: while another thread keeps the file open, SQLite believes that it still has the locks.
 */
const MAX_RECONNECTS = 5

export type SqliteRow = Record<string, unknown>

interface OpenFile {
  readonly db: DatabaseSync
  /** A second connection, because SQLite cannot checkpoint on a connection that is in a transaction. */
  readonly checkpointer: DatabaseSync
  /** The path with symlinks resolved. SQLite keeps the -wal and -shm files next to it. */
  readonly file: string
  readonly identity: string
  readonly watch: WalWatch
  readonly bornAtMs: number
}

export class JournalFile {
  readonly #settings: ThreadSettings
  readonly #statements = new Map<string, StatementSync>()
  #opened: OpenFile | undefined
  /** The file that was opened first. A reconnect must neither open another one nor create an empty one. */
  #identity: string | undefined
  /** Stays 0 on a system that does not show locks. */
  #reconnectsLeft = 0
  /** Once set, every further use of the file throws this error. */
  #fatalError: ThreadError | undefined
  /** Whether commits wait for fsync. They always do, except for receipts with `settle: 'lazy'`. */
  #isFlushing = true
  /**
   * The main thread's `Date.now()` when it sent the last batch. Used instead of the worker's clock, which tests cannot
   * fake.
   */
  applicationNowMs = 0

  constructor(settings: ThreadSettings) {
    this.#settings = settings
  }

  get bornAtMs(): number {
    return this.#open().bornAtMs
  }

  get format(): number {
    return Number(this.statement('PRAGMA user_version').get()?.['user_version'])
  }

  all(sql: string, values: SQLInputValue[] = []): SqliteRow[] {
    return this.statement(sql).all(...values)
  }

  /** @returns the number of rows that were changed */
  run(sql: string, values: readonly SQLInputValue[]): number {
    return Number(this.statement(sql).run(...values).changes)
  }

  statement(sql: string): StatementSync {
    const { db } = this.#open()
    let statement = this.#statements.get(sql)
    if (statement === undefined) {
      statement = db.prepare(sql)
      this.#statements.set(sql, statement)
    }
    return statement
  }

  /**
   * Begins a write transaction.
   *
   * @param isFlushed whether the commit waits for fsync, which also makes all earlier commits in the WAL durable
   */
  begin(isFlushed: boolean): void {
    const { db } = this.#open()
    // SQLite allows this change only between transactions.
    if (this.#isFlushing !== isFlushed) db.exec(`PRAGMA synchronous = ${isFlushed ? 'FULL' : 'NORMAL'}`)
    this.#isFlushing = isFlushed
    this.statement('BEGIN IMMEDIATE').run()
  }

  rollBack(): void {
    try {
      this.#opened?.db.exec('ROLLBACK')
    } catch {
      // SQLite has already rolled back after some errors, such as a full disk.
    }
  }

  /**
   * Throws if the file was removed or replaced. An open connection would still accept writes, but they would be lost.
   */
  assertInPlace(): void {
    // Open the file before checking its inode, because the first open creates it.
    this.#open()
    this.#assertSameFile()
  }

  /** Call it after a commit, and acknowledge the commit only if it does not throw. */
  assertWalInPlace(): void {
    if (this.#open().watch.wal === 'same' || this.#isMoved()) return
    throw threadError(
      'unavailable',
      `The -wal file of the journal ${this.#settings.path} was deleted during a write, which may not be stored. Call again.`,
    )
  }

  /**
   * Drops the connections if they have lost their locks or their WAL, as wal-watch.ts explains. The next use of the file
   * reconnects, which takes the locks again. Call it between transactions.
   */
  disconnectIfStale(): void {
    const opened = this.#opened
    if (opened === undefined) return
    const { locks, wal } = opened.watch
    if (locks !== 'unknown') this.#reconnectsLeft = MAX_RECONNECTS

    const needsLocks = locks !== 'held' && this.#reconnectsLeft > 0
    // A file that was moved has taken its WAL along, and `assertInPlace` reports that.
    if ((!needsLocks && wal === 'same') || this.#isMoved()) return
    if (needsLocks) this.#reconnectsLeft -= 1

    // SQLite checkpoints a WAL before it deletes it, but a person or a cleanup job does not. Our descriptor still reaches
    // those commits. If there is a new WAL, they might overwrite newer pages.
    const isSaved = wal === 'deleted' && this.#tryCheckpoint()
    // While we hold the locks, SQLite cannot have deleted the WAL.
    if (locks === 'held') this.#fatalError ??= deletedWalError(this.#settings.path, isSaved)

    this.#opened = undefined
    this.#statements.clear()
    this.#isFlushing = true
    closeWithoutCheckpoint(opened)
  }

  /** Throws if a newer billonce has migrated the file since we opened it, because our writes could corrupt it. */
  assertFormat(): void {
    const { format } = this
    const { path, opensBackup } = this.#settings
    if (format === FILE_FORMAT || (format === BACKUP_FORMAT && opensBackup)) return
    const changed = `its format was ${FILE_FORMAT} and is ${format}`
    this.#fatalError = format > FILE_FORMAT ? newerFormatError(path, format) : damagedFileError(path, changed)
    throw this.#fatalError
  }

  /**
   * Runs fsync on the WAL directly, because SQLite skips it for an empty commit. This is safe: SQLite holds no lock on
   * the WAL file that closing our descriptor could release.
   */
  flushWal(): void {
    syncFile(`${this.#open().file}-wal`)
  }

  get walBytes(): number {
    return statSync(`${this.#open().file}-wal`).size
  }

  /**
   * Checkpoints the WAL while holding the write lock. SQLite before 3.51.3 loses commits if one connection restarts the
   * WAL while another begins a checkpoint (the "WAL-reset bug",
   * https://github.com/spiculedata/hairspring/wiki/Example-SQLite-WAL-reset). Only a writer restarts the WAL, so the
   * lock prevents that. The FULL and TRUNCATE checkpoint modes are not enough: they continue without the lock if
   * another connection holds it (SQLite manual, "Checkpoint a database").
   *
   * @returns whether the whole WAL was checkpointed, which a reader can prevent
   * @throws if another process holds the write lock
   */
  checkpoint(): boolean {
    this.disconnectIfStale()
    return this.#checkpoint()
  }

  /**
   * Truncates the WAL so that no entry data remains in it. The first commit after a checkpoint restarts the WAL, and
   * truncates it if a size limit is set. So this method checkpoints, sets a limit of 0, and makes a commit that only
   * rewrites the database's header page.
   *
   * @returns `false` if another process was reading or writing
   * @throws if another process holds the write lock
   */
  clearWal(): boolean {
    if (!this.checkpoint()) return false
    const { db } = this.#open()
    db.exec('PRAGMA journal_size_limit = 0')
    try {
      this.begin(true)
      db.exec(`PRAGMA application_id = ${APPLICATION_ID}; COMMIT`)
      return this.walBytes < 2 * Number(readPragma(db, 'page_size'))
    } finally {
      this.rollBack()
      db.exec('PRAGMA journal_size_limit = -1')
    }
  }

  close(): void {
    this.disconnectIfStale()
    this.#opened?.watch.close()
    this.#opened?.checkpointer.close()
    this.#opened?.db.close()
  }

  #checkpoint(): boolean {
    this.statement('BEGIN IMMEDIATE').run()
    try {
      const row = this.#open().checkpointer.prepare('PRAGMA wal_checkpoint(PASSIVE)').get()
      return row?.['busy'] === 0 && row['log'] === row['checkpointed']
    } finally {
      this.rollBack()
    }
  }

  #tryCheckpoint(): boolean {
    try {
      return this.#checkpoint()
    } catch {
      return false
    }
  }

  #isMoved(): boolean {
    return this.#identity !== undefined && identifyFile(this.#settings.path) !== this.#identity
  }

  #assertSameFile(): void {
    if (!this.#isMoved()) return
    this.#fatalError = threadError(
      'unavailable',
      `The journal ${this.#settings.path} was removed or replaced while it was in use. The writes of this process are in the removed file. Put that file back with its -wal file, and start again.`,
    )
    throw this.#fatalError
  }

  /** Opens the file on first use. A file that fails validation is left unchanged. */
  #open(): OpenFile {
    if (this.#fatalError !== undefined) throw this.#fatalError
    if (this.#opened !== undefined) return this.#opened

    this.#assertSameFile()
    try {
      this.#opened = openFile(this.#settings, this.applicationNowMs)
      this.#identity = this.#opened.identity
      return this.#opened
    } catch (error) {
      // An open failure promises that the call has stored nothing, which a failed reconnect cannot.
      throw Object.assign(error as Error, { isOpenFailure: this.#identity === undefined })
    }
  }
}

/**
 * The last connection to close would checkpoint its outdated WAL, and delete the current one, which may have the commits
 * of a process that was killed. A read-only connection does neither, so let one be the last.
 */
function closeWithoutCheckpoint({ db, checkpointer, file, watch }: OpenFile): void {
  const { DatabaseSync } = process.getBuiltinModule('node:sqlite')
  let last: DatabaseSync | undefined
  try {
    last = new DatabaseSync(file, { readOnly: true })
    readPragma(last, 'user_version')
  } catch {
    // The read only has to open the WAL, which it does before it can find the file busy or damaged.
  }

  watch.close()
  checkpointer.close()
  db.close()
  last?.close()
}

function openFile(settings: ThreadSettings, nowMs: number): OpenFile {
  const { path } = settings
  const sqlite = process.getBuiltinModule('node:sqlite') as typeof import('node:sqlite') | undefined
  if (sqlite === undefined)
    throw threadError('unavailable', 'This runtime has no node:sqlite. The SQLite journal needs Node 26.3.1 or later.')

  assertLocalFileSystem(settings)
  if (!existsSync(path)) createFile(sqlite.DatabaseSync, settings, nowMs)

  const file = realpathSync(path)
  const identity = identifyFile(path)
  const stats = statSync(path)
  if (stats.isDirectory()) throw threadError('unavailable', `The journal ${path} is a folder. Pass a file path.`)
  assertNotMountedAlone(path, file)
  // We create files atomically, so an empty one means data loss from a power failure or a full disk.
  if (stats.size === 0) throw damagedFileError(path, 'the file is empty')
  assertSafePermissions(settings, file)
  assertWalUsable(path, file)
  assertNoDeletedIndex(path, file)

  // Validate on a read-only connection. Closing a writable one would checkpoint the WAL into a file that may be
  // damaged.
  const reader = new sqlite.DatabaseSync(file, { readOnly: true })
  let db: DatabaseSync | undefined
  let checkpointer: DatabaseSync | undefined
  try {
    const bornAtMs = validateFile(reader, settings, file)

    db = new sqlite.DatabaseSync(file)
    configure(db, path)
    checkpointer = new sqlite.DatabaseSync(file)
    configure(checkpointer, path)
    // A backup was not in WAL mode until now, and gets its WAL at the first read.
    readPragma(db, 'user_version')

    if (identifyFile(path) !== identity)
      throw threadError('unavailable', `The journal ${path} was replaced while it was being opened. Call again.`)
    return { db, checkpointer, file, identity, watch: new WalWatch(file), bornAtMs }
  } catch (error) {
    checkpointer?.close()
    db?.close()
    throw error
  } finally {
    reader.close()
  }
}

/** Retries, because another process may be creating, resetting or deleting the WAL right now. */
function assertWalUsable(path: string, file: string): void {
  for (let attempt = 0; attempt < 20; attempt++) {
    if (isWalUsable(file)) return
    sleepBriefly()
  }
  throw damagedFileError(path, 'its WAL has no valid header')
}

/** @returns when the journal was created */
function validateFile(db: DatabaseSync, { path, opensBackup }: ThreadSettings, file: string): number {
  // Read in one transaction, so that no process can restart the WAL in between.
  db.exec('BEGIN')
  const parts = db.prepare('SELECT name FROM sqlite_schema').all()
  if (readPragma(db, 'application_id') !== APPLICATION_ID)
    throw threadError(
      'foreign',
      `${path} is a database, but not a billonce journal. It was left unchanged. Use another path.`,
    )

  const format = Number(readPragma(db, 'user_version'))
  // Do not open an unconfirmed backup even for reading. After only a read, billonce could confirm a stored
  // PaymentIntent at Stripe.
  if (format === BACKUP_FORMAT && !opensBackup) throw unconfirmedBackupError(path)
  if (format > FILE_FORMAT && format !== BACKUP_FORMAT) throw newerFormatError(path, format)

  const missing = SCHEMA_OBJECTS.filter((part) => !parts.some((row) => row['name'] === part))
  if (format < 1 || missing.length > 0)
    throw damagedFileError(path, `format ${format}, missing: ${missing.join(', ') || 'nothing'}`)
  assertNotTruncated(path, file, Number(readPragma(db, 'page_count')), Number(readPragma(db, 'page_size')))

  const born = db.prepare('SELECT born_at_ms FROM journal').get()
  if (born === undefined) throw damagedFileError(path, 'it has no creation time')
  db.exec('COMMIT')
  return Number(born['born_at_ms'])
}

function configure(db: DatabaseSync, path: string): void {
  // On macOS, a plain fsync does not reach the disk, hence fullfsync. secure_delete erases pruned bodies; its FAST mode
  // would leave them in free pages and saves almost no time. Automatic checkpoints are off because they run without the
  // write lock (see `checkpoint`).
  db.exec(`
    PRAGMA busy_timeout = 0;
    PRAGMA wal_autocheckpoint = 0;
    PRAGMA secure_delete = ON;
    PRAGMA trusted_schema = OFF;
    PRAGMA cell_size_check = ON;
    PRAGMA synchronous = FULL;
    PRAGMA fullfsync = ON;
    PRAGMA checkpoint_fullfsync = ON;`)
  if (readPragma(db, 'journal_mode') !== 'wal') db.exec('PRAGMA journal_mode = WAL')
  const [journal, synchronous] = [readPragma(db, 'journal_mode'), readPragma(db, 'synchronous')]
  if (journal === 'wal' && synchronous === 2) return
  throw threadError(
    'unavailable',
    `The journal ${path} cannot be kept safely here: journal_mode is ${String(journal)}, synchronous is ${String(synchronous)}. It needs a local disk that supports WAL mode.`,
  )
}

function readPragma(db: DatabaseSync, name: string): unknown {
  return Object.values(db.prepare(`PRAGMA ${name}`).get() ?? {})[0]
}

const sleepBuffer = new Int32Array(new SharedArrayBuffer(4))

/**
 * Sleeps about 1 ms before retrying a lock. SQLite's own busy handler backs off to 100 ms, which lets a busy process
 * starve the others. The jitter keeps two processes from colliding again.
 */
export function sleepBriefly(): void {
  Atomics.wait(sleepBuffer, 0, 0, 0.5 + Math.random())
}
