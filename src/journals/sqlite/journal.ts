/**
 * The SQLite journal for Node, which many processes can share. This module converts between entries and rows, and a
 * worker thread (thread.ts) does the file I/O.
 *
 * Node modules are loaded on first use instead of being imported, so this module can be bundled for browsers. There,
 * the first call fails.
 */
import { InvalidInputError, mustBe, throwInvalid } from '../../core/errors.ts'
import { assertKnownOptions, assertObject } from '../../core/util/option-readers.ts'
import type { JournalEntry } from '../../core/model/entry/entry.ts'
import type { Backups } from './protocol.ts'
import { decodeEntry, encodeEntry } from '../../core/journal/codec.ts'
import { getProcessOwner, isProcessGone } from '../process-owner.ts'
import { decodeRows, readRowId } from '../rows.ts'
import { getPrunableFromMs } from '../../core/journal/store.ts'
import type { JournalStore, OpenCount, Page, SqlFilter } from '../../core/journal/store.ts'
import { hasTrialMark } from './default-file.ts'
import { ThreadClient } from './thread-client.ts'
import { readLocation } from './location.ts'
import type { Change, Conditions, RawPage, StoredRow, ThreadSettings } from './protocol.ts'

export interface SqliteJournalOptions {
  /**
   * The path of the database file. The `-wal` and `-shm` files next to it are part of the journal. `~` is your home
   * folder. In a container, use a persistent volume. A relative path is resolved when the journal is created. Like the
   * default file, it is only for trying things out, unless it names a file that was created with an absolute path.
   * @default `BILLONCE_JOURNAL` from the environment. Without that, `.billonce/journal.sqlite`, which is only for trying
   *   things out: a client's calls throw with a real API, or with `NODE_ENV=production`. An API on loopback counts as
   *   real, unless `NODE_ENV` is `development` or `test`, or node:test is running
   */
  readonly path?: string | undefined
  /**
   * When a receipt is synced to disk. `flushed`: before the call returns. `lazy`: when any process next records an
   * attempt, and within 50 ms at the latest. That halves the fsyncs of a single call. With `lazy`, a killed process
   * loses nothing. After a power failure within that time, the entry is still `sending`, and the next start resends it
   * with the same key. All other writes are always synced before they resolve.
   * @default `flushed`
   */
  readonly settle?: 'flushed' | 'lazy' | undefined
  /**
   * How long a call waits for another process's write lock, in milliseconds, before it fails with fault `timeout`.
   * @default 30,000
   */
  readonly busyTimeoutMs?: number | undefined
  /**
   * Allows a file on a network or user-space file system, such as NFS, SMB or FUSE. This is only safe if no other
   * machine ever opens the file. Without it, such a file is rejected on Linux; other systems do not report the type.
   * @default `false`
   */
  readonly allowNetworkFileSystem?: boolean | undefined
  /** @internal For CLI commands that send nothing: allows an unconfirmed backup, and adds `backups` to the journal. */
  readonly opensBackup?: boolean
}

/**
 * Creates a journal in an SQLite file. The first call on it creates the file, its folder (accessible only to the owner)
 * and a worker thread. Journals with the same settings share a thread, so a journal per client is cheap.
 *
 * **In a container, mount the file's folder on a persistent volume.** A file that is mounted without its folder is
 * rejected. Copy the file with `billonce backup`, because any other copy of an open journal can be incomplete.
 *
 * A write resolves once it is synced to disk (WAL with `synchronous=FULL`). Concurrent writes share one fsync, which
 * does not block the event loop. An idle journal does not keep the process alive.
 *
 * A file that is empty, truncated, damaged, not a journal or from a newer version is rejected with a
 * `JournalUnavailableError` and left unchanged. So is a world-writable file or folder, because its entries would be
 * sent with your credentials; group write access is allowed. Another user's file is only opened if you give its path. A
 * copy made by `billonce backup` is rejected until you run `billonce confirm-backup`.
 *
 * On Render, Heroku, Railway, Fly.io, Cloud Run, Vercel and AWS Lambda, a deploy discards a file that is not on a
 * persistent volume. A client's calls throw instead of creating such a file, and log a warning if it exists already.
 *
 * To share a file between two users, give the folder their group and mode 2770, and the file mode 660. If a release
 * changes the file format, update all processes together, because the older ones stop writing.
 *
 * Close the journal when you are done. Closing a client does not close a journal that you passed to it.
 *
 * @throws {InvalidInputError} an option is invalid
 * @example
 * const billing = createBillingClient({ ...options, journal: sqliteJournal({ path: '/var/lib/shop/billing.sqlite' }) })
 */
export function sqliteJournal(options: SqliteJournalOptions = {}): JournalStore {
  const settings = readSettings(options)
  const thread = new ThreadClient(settings)
  return {
    durable: true,
    get owner() {
      return getProcessOwner()
    },
    ...createWriteMethods(thread, settings.isLazy),
    ...createReadMethods(thread),
    ...(settings.opensBackup && { backups: createBackupMethods(thread) }),
    // oxlint-disable-next-line typescript/require-await -- async turns a throw into a rejection
    async isGone(owner) {
      thread.assertOpen()
      return isProcessGone(owner)
    },
    noteApi: (baseUrl) => thread.noteApi(baseUrl),
    findTrialFile: () => (!settings.isNamed && hasTrialMark(settings.path) ? settings.path : undefined),
    close: () => thread.close(),
  }
}

function createWriteMethods(
  thread: ThreadClient,
  isLazy: boolean,
): Pick<JournalStore, 'insert' | 'replace' | 'remove'> {
  return {
    async insert(entry, seen) {
      const found = await thread.request('insert', {
        row: [...toChangeTuple(entry), entry.scope, entry.kind, entry.subject, entry.operationId],
        seen: seen.map(({ endpoint, key, version }) => [endpoint, key, version] as const),
      })
      return found === null ? { inserted: true } : { inserted: false, found: found.map(decodeStored) }
    },
    async replace(entry) {
      return await thread.request('replace', {
        row: toChangeTuple(entry),
        isReceipt: isLazy && isReplayableReceipt(entry),
      })
    },
    async remove(entries) {
      const removals = entries.map(
        ({ endpoint, key, version, kind, namedAtMs }) => [endpoint, key, version, kind, namedAtMs] as const,
      )
      return thread.request('remove', { gone: removals })
    },
  }
}

type ReadMethod =
  | 'get'
  | 'getByKey'
  | 'history'
  | 'listDeliverable'
  | 'countOpen'
  | 'list'
  | 'listNewest'
  | 'listUnhandled'
  | 'listSuccesses'
  | 'countByState'
  | 'listPrunable'
  | 'listPrunableScopes'
  | 'knowsSinceMs'

function createReadMethods(thread: ThreadClient): Pick<JournalStore, ReadMethod> {
  return {
    async get(endpoint, key) {
      return (await thread.request('get', { endpoint, key })).map(decodeStored)[0]
    },
    async getByKey(key) {
      return (await thread.request('getByKey', { key })).map(decodeStored)
    },
    async history({ scope, kind, operationId }) {
      return (await thread.request('history', { scope, kind, operationId })).map(decodeStored)
    },
    async listDeliverable({ endpoint, scope }, limit, after) {
      return decodeRawPage(await thread.request('deliverable', { endpoint, scope, limit, after: readRowId(after) }))
    },
    async countOpen() {
      // The state column is always written from a valid entry.
      return (await thread.request('count', {})) as readonly OpenCount[]
    },
    async list(filter, limit, after) {
      return decodeRawPage(
        await thread.request('list', { conditions: toConditions(filter), limit, after: readRowId(after) }),
      )
    },
    async listNewest(filter, limit, after) {
      const conditions = toConditions(filter)
      return decodeRawPage(
        await thread.request('list', { conditions, limit, after: readRowId(after), isNewestFirst: true }),
      )
    },
    async listUnhandled(endpointScope, limit, after) {
      const conditions = toConditions({ ...endpointScope, unhandled: true })
      return decodeRawPage(await thread.request('list', { conditions, limit, after: readRowId(after) }))
    },
    async listSuccesses({ endpoint, scope, kind, atMs, side }, limit) {
      return decodeRawPage(await thread.request('successes', { endpoint, scope, kind, atMs, side, limit })).entries
    },
    async countByState(filter) {
      return thread.request('countByState', { conditions: toConditions(filter) })
    },
    async listPrunable({ endpoint, scope }, { bodiesAtMs, entriesAtMs }, limit, after) {
      const names = Object.entries(entriesAtMs)
      return decodeRawPage(
        await thread.request('prunable', { endpoint, scope, bodiesAtMs, names, limit, after: after ?? null }),
      )
    },
    async listPrunableScopes(endpoint) {
      return thread.request('prunableScopes', { endpoint })
    },
    async knowsSinceMs(kind) {
      return thread.request('knowsSince', { kind })
    },
  }
}

function createBackupMethods(thread: ThreadClient): Backups {
  return {
    make: (target) => thread.request('backUp', { target }),
    madeAtMs: () => thread.request('backedUpAt', {}),
    confirm: () => thread.request('confirm', {}),
  }
}

function toConditions(filter: SqlFilter): Conditions {
  const {
    endpoint = null,
    scope = null,
    kind = null,
    operationId = null,
    states = null,
    contradicted,
    flagged,
    unhandled,
  } = filter
  const keyPrefix = filter.keyPrefix || null
  return { endpoint, scope, kind, operationId, states, keyPrefix, contradicted, flagged, unhandled }
}

function toChangeTuple(entry: JournalEntry): Change {
  const { endpoint, key, version, state, request } = entry
  return [endpoint, key, version, state, getPrunableFromMs(entry), request.body === null ? 1 : 0, encodeEntry(entry)]
}

/**
 * Whether a write only adds a receipt, and so may be synced lazily: if a power failure loses it, a retry with the same
 * key returns the same receipt. Other results cannot be recovered that way: the server may not store a rejection under
 * the key, and nothing would repeat a lost manual decision or cancellation.
 */
function isReplayableReceipt(entry: JournalEntry): boolean {
  const hasReceipt = entry.state === 'succeeded' || entry.state === 'accepted'
  return hasReceipt && entry.keyed && entry.evidence.length === 0 && !entry.contradiction
}

function decodeStored(row: StoredRow): JournalEntry {
  const [text, endpoint, key, version, state, scope, kind, subject, operationId] = row
  return decodeEntry(text, { endpoint, key, version, state, scope, kind, subject, operationId })
}

function decodeRawPage({ rows, next }: RawPage): Page {
  return { ...decodeRows(rows, decodeStored), ...(next === null ? {} : { next }) }
}

function readSettings(options: SqliteJournalOptions): ThreadSettings {
  assertObject(options, 'options')
  const { opensBackup = false, ...given } = options
  assertKnownOptions(given, ['allowNetworkFileSystem', 'busyTimeoutMs', 'path', 'settle'], '')
  const { busyTimeoutMs = 30_000, allowNetworkFileSystem = false, settle = 'flushed' } = given
  const named = options.path ?? undefined
  mustBe(named === undefined || typeof named === 'string', 'path', 'the path of a file')

  // Resolve the path now, so that a later `chdir` does not switch to another journal.
  const { path, isNamed, isRelative } = readLocation(named)
  if (path === undefined) {
    throwInvalid(
      named === undefined ? 'BILLONCE_JOURNAL' : 'path',
      'is the URL of a database, but sqliteJournal needs the path of a file. For PostgreSQL, pass the client postgresJournal({ pool }) from billonce/postgres',
    )
  }

  if (typeof busyTimeoutMs !== 'number' || !(busyTimeoutMs >= 0 && busyTimeoutMs <= 2 ** 31 - 1)) {
    throw new InvalidInputError('busyTimeoutMs', 'busyTimeoutMs must be a number of milliseconds from 0 to 2^31 - 1.')
  }
  if (settle !== 'flushed' && settle !== 'lazy') {
    throw new InvalidInputError('settle', "settle must be 'flushed' or 'lazy'.")
  }

  return { path, isNamed, isRelative, busyTimeoutMs, allowNetworkFileSystem, isLazy: settle === 'lazy', opensBackup }
}
