/**
 * Notices when an open connection can no longer rely on its WAL.
 *
 * Closing any descriptor of a file releases all POSIX locks that the process has on it, and SQLite is not told
 * (https://sqlite.org/howtocorrupt.html#posix_close_bug). An application does that by copying its own data folder. The
 * next process that closes the journal then believes that it is the last one, and checkpoints and deletes the WAL. The
 * application would go on committing to the deleted file.
 */
import { closeSync, openSync, readdirSync, readlinkSync, readSync } from 'node:fs'
import { threadError } from './errors.ts'
import { identifyFile } from './file-checks.ts'

/** `unknown`: the system does not show locks, as only Linux does, or one was missing from the start. */
type LockState = 'held' | 'lost' | 'unknown'

const fdinfoBuffer = Buffer.alloc(512)

export class WalWatch {
  readonly #wal: string
  readonly #identity: string
  /** Open `/proc/self/fdinfo` files of the descriptors that hold the locks. Each read returns their current state. */
  readonly #fdinfos: number[] = []

  /** @param file the database, with symlinks resolved. A connection must have read it, and so taken its locks */
  constructor(file: string) {
    this.#wal = `${file}-wal`
    this.#identity = identifyFile(this.#wal)

    const withoutLock = new Set([file, `${file}-shm`])
    for (const [descriptor, target] of listDescriptors()) {
      const fdinfo = withoutLock.has(target)
        ? tryRead(() => openSync(`/proc/self/fdinfo/${descriptor}`, 'r'))
        : undefined
      if (fdinfo === undefined) continue

      if (hasLock(fdinfo)) {
        this.#fdinfos.push(fdinfo)
        withoutLock.delete(target)
      } else closeSync(fdinfo)
    }
    if (withoutLock.size > 0) this.close()
  }

  get locks(): LockState {
    if (this.#fdinfos.length === 0) return 'unknown'
    return this.#fdinfos.every(hasLock) ? 'held' : 'lost'
  }

  get wal(): 'same' | 'deleted' | 'replaced' {
    const identity = identifyFile(this.#wal)
    if (identity === this.#identity) return 'same'
    return identity === '' ? 'deleted' : 'replaced'
  }

  close(): void {
    for (const fdinfo of this.#fdinfos.splice(0)) closeSync(fdinfo)
  }
}

/**
 * SQLite shares one WAL index, the -shm file, among all connections of a process. While one of them keeps a deleted
 * index open, a new connection would get it too, and overwrite the commits of other processes.
 */
export function assertNoDeletedIndex(path: string, file: string): void {
  const targets = new Set(listDescriptors().values())
  if (!targets.has(file) || targets.has(`${file}-shm`) || !targets.has(`${file}-shm (deleted)`)) return

  throw threadError(
    'unavailable',
    `Another connection in this process still uses the deleted file ${path}-shm, so the journal cannot be opened safely. Restart the process. This happens after a process has copied or read the journal's files. Use billonce backup instead.`,
  )
}

/** The open descriptors of this process, each with its path. Empty without Linux's /proc. */
function listDescriptors(): Map<string, string> {
  const descriptors = new Map<string, string>()
  if (process.platform !== 'linux') return descriptors

  for (const name of tryRead(() => readdirSync('/proc/self/fd')) ?? []) {
    const target = tryRead(() => readlinkSync(`/proc/self/fd/${name}`))
    if (target !== undefined) descriptors.set(name, target)
  }
  return descriptors
}

/** Each lock is a line that starts with `lock:`. */
function hasLock(fdinfo: number): boolean {
  const length = tryRead(() => readSync(fdinfo, fdinfoBuffer, 0, fdinfoBuffer.length, 0)) ?? 0
  return fdinfoBuffer.toString('latin1', 0, length).includes('\nlock:')
}

/** /proc may be missing or forbidden, and its entries vanish when another thread closes a descriptor. */
function tryRead<T>(read: () => T): T | undefined {
  try {
    return read()
  } catch {
    return undefined
  }
}
