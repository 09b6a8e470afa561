/** Read-only checks of the journal file and its folder: permissions, mounts, file system type and truncation. */
import {
  closeSync,
  existsSync,
  fstatSync,
  lstatSync,
  openSync,
  readFileSync,
  readSync,
  statfsSync,
  statSync,
} from 'node:fs'
import type { Stats } from 'node:fs'
import { dirname } from 'node:path'
import { damagedFileError, isNotFoundError, threadError } from './errors.ts'
import type { ThreadSettings } from './protocol.ts'

// Magic numbers of statfs(2) and linux/magic.h: NFS, SMB, SMB2, CIFS, Ceph, AFS, 9P, Lustre, FUSE.
const NETWORK_FILE_SYSTEMS = [
  0x6969, 0x517b, 0xfe534d42, 0xff534d42, 0x00c36400, 0x5346414f, 0x01021997, 0x0bd00bd0, 0x65735546,
]
/** A WAL that is no larger than its header contains no commits. */
const WAL_HEADER_BYTES = 32
const FRAME_HEADER_BYTES = 24

/**
 * Returns a file's device and inode. Only uses stat, because closing a descriptor of the file would release SQLite's
 * POSIX locks.
 */
export function identifyFile(path: string): string {
  const quick = statSync(path, { throwIfNoEntry: false })
  // This runs on most commits and BigInt stats are slow, so use them only if the device or inode is not a safe integer.
  const isExact = !quick || Math.max(quick.dev, quick.ino) <= Number.MAX_SAFE_INTEGER
  const stat = isExact ? quick : statSync(path, { bigint: true, throwIfNoEntry: false })
  return stat === undefined ? '' : `${stat.dev}:${stat.ino}`
}

/**
 * Rejects network file systems: WAL mode needs shared memory, so it does not work across machines
 * (https://sqlite.org/wal.html). The file system type is only available on Linux.
 */
export function assertLocalFileSystem({ path, allowNetworkFileSystem }: ThreadSettings): void {
  const folder = dirname(path)
  if (allowNetworkFileSystem || process.platform !== 'linux' || !existsSync(folder)) return
  // Some platforms return the magic number as a signed integer.
  const type = statfsSync(folder).type >>> 0
  if (!NETWORK_FILE_SYSTEMS.includes(type)) return
  throw threadError(
    'unavailable',
    `The journal ${path} is on a network or user-space file system (type 0x${type.toString(16)}), such as a Windows drive in WSL or a folder shared with Docker. SQLite cannot protect it there from other machines. Set BILLONCE_JOURNAL, or the path of sqliteJournal(), to a file on a local disk: in WSL under your Linux home folder, and in Docker on a named volume. If only this machine ever opens the file, and its folder is not writable by every user, you can instead pass journal: sqliteJournal({ allowNetworkFileSystem: true }).`,
  )
}

/**
 * Rejects a file that is mounted without its folder. SQLite would put the WAL, which has the latest commits, on the
 * container's own disk. Comparing the devices of file and folder cannot tell: they are equal for a bind mount within one
 * disk, and can differ for an ordinary file on overlayfs.
 *
 * @param file the path with symlinks resolved
 */
export function assertNotMountedAlone(path: string, file: string): void {
  const mountPoints = listMountPoints()
  if (!mountPoints.includes(file) || mountPoints.includes(`${file}-wal`)) return

  throw threadError(
    'unavailable',
    `The journal ${path} is mounted without its folder. SQLite keeps the latest entries in a -wal file beside it, which would be lost with the container. Move the journal into a folder of its own on the host, and mount that folder. If this container has a file ${file}-wal, first copy it into that folder too.`,
  )
}

/** The fifth field of each line is a mount point, with octal escapes for white space. */
function listMountPoints(): readonly string[] {
  if (process.platform !== 'linux') return []
  try {
    return readFileSync('/proc/self/mountinfo', 'utf8')
      .split('\n')
      .map((line) => line.split(' ')[4] ?? '')
      .map((field) =>
        field.replaceAll(/\\([0-7]{3})/g, (_, code: string) => String.fromCodePoint(Number.parseInt(code, 8))),
      )
  } catch {
    // /proc is not mounted, or a sandbox forbids it.
    return []
  }
}

/**
 * Rejects a world-writable file or folder, because any charge stored there would be sent with this process's
 * credentials. Group write access is allowed, because Kubernetes shares volumes through a group. Another user's file is
 * only opened if its path was given explicitly.
 *
 * @param file the path with symlinks resolved
 */
export function assertSafePermissions({ path, isNamed }: ThreadSettings, file: string): void {
  const user = process.geteuid?.()
  // Windows has no POSIX owners or modes.
  if (user === undefined) return
  const files = [path, file, ...['-wal', '-shm', '-journal'].map((end) => file + end)]
  for (const target of new Set([dirname(path), dirname(file), ...files])) {
    for (const stat of [lstatSync(target, { throwIfNoEntry: false }), statSync(target, { throwIfNoEntry: false })]) {
      if (stat === undefined) continue
      assertNotWritableByAll(path, target, stat)
      // Root may own any of these paths except the database file itself. Root owns mount points, and briefly owns the
      // -wal and -shm files when a root process opens the journal.
      if (isNamed || stat.uid === user || (stat.uid === 0 && target !== file)) continue
      throw threadError(
        'foreign',
        `${target} belongs to user ${stat.uid}, and this process runs as user ${user}. The journal was not opened, because charges of that user would be sent with your credentials. If it is the right file, pass its path (sqliteJournal({ path }), BILLONCE_JOURNAL or --journal) or change its owner (chown). Otherwise use another path.`,
      )
    }
  }
}

function assertNotWritableByAll(path: string, target: string, stat: Stats): void {
  // A symlink's own mode is always world-writable and has no effect.
  if (stat.isSymbolicLink() || (stat.mode & 0o002) === 0) return
  const orElse = stat.isDirectory() ? ', or keep the journal in a folder of its own, with its -wal file' : ''
  throw threadError(
    'foreign',
    `Every user of this machine can write to ${target}, and could have charges sent with your credentials. The journal ${path} was not opened. Remove that permission (chmod o-w)${orElse}.`,
  )
}

/** Checks the WAL's magic number. SQLite treats a WAL with a corrupt header as empty, which loses committed writes. */
export function isWalUsable(file: string): boolean {
  let wal: number
  try {
    wal = openSync(`${file}-wal`, 'r')
  } catch (error) {
    if (isNotFoundError(error)) return true
    throw error
  }
  try {
    // Stat the descriptor, because the path may refer to another file by now.
    if (fstatSync(wal).size <= WAL_HEADER_BYTES) return true
    const head = Buffer.alloc(4)
    // Ignore the magic number's last bit, which gives the byte order of the checksums (SQLite file format, 4.1).
    return readSync(wal, head, 0, 4, 0) === 4 && head.readUInt32BE(0) >>> 1 === 0x377f0682 >>> 1
  } finally {
    closeSync(wal)
  }
}

/**
 * Detects a truncated file, which SQLite only does itself if there is no WAL. Pages may be missing from the file if
 * they are in the WAL, as after a crash before or during a checkpoint.
 *
 * @throws if a page is in neither the file nor the WAL
 */
export function assertNotTruncated(path: string, file: string, pages: number, pageSize: number): void {
  const whole = Math.floor(statSync(path).size / pageSize)
  if (whole >= pages) return
  const missing = new Set<number>()
  for (let page = whole + 1; page <= pages; page++) missing.add(page)
  // SQLite locks the byte at 1 GiB and never writes the page around it (file format, 1.4).
  missing.delete(2 ** 30 / pageSize + 1)
  for (const page of listWalPages(file, pageSize)) missing.delete(page)
  if (missing.size > 0) throw damagedFileError(path, `${missing.size} of its ${pages} pages are missing`)
}

function listWalPages(file: string, pageSize: number): readonly number[] {
  const { size } = statSync(`${file}-wal`, { throwIfNoEntry: false }) ?? { size: 0 }
  if (size <= WAL_HEADER_BYTES) return []

  const pages: number[] = []
  const wal = openSync(`${file}-wal`, 'r')
  try {
    const head = Buffer.alloc(WAL_HEADER_BYTES)
    const frame = Buffer.alloc(FRAME_HEADER_BYTES)
    readSync(wal, head, 0, WAL_HEADER_BYTES, 0)

    for (
      let offset = WAL_HEADER_BYTES;
      offset + FRAME_HEADER_BYTES + pageSize <= size;
      offset += FRAME_HEADER_BYTES + pageSize
    ) {
      readSync(wal, frame, 0, FRAME_HEADER_BYTES, offset)
      // Only frames whose salts match the header are current. The rest are left over from before a WAL restart.
      if (head.compare(frame, 8, 16, 16, 24) !== 0) break
      pages.push(frame.readUInt32BE(0))
    }
  } finally {
    closeSync(wal)
  }
  return pages
}
