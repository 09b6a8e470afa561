import { accessSync, constants, statfsSync } from 'node:fs'
import { tmpdir } from 'node:os'

const RAM_DISK = '/dev/shm'
/** Room for several database servers. A container's /dev/shm is often only 64 MB. */
const MIN_FREE_BYTES = 4 * 2 ** 30

/**
 * Like `tmpdir()`, but in memory where possible, so that a database's fsyncs return at once. The files still outlive a
 * killed process. Do not put programs there, because it may be mounted with `noexec`.
 */
export function fastTmpdir(): string {
  // The benchmarks use the same helpers, and have to measure a real disk.
  if (!process.env['VITEST']) return tmpdir()

  try {
    accessSync(RAM_DISK, constants.W_OK)
    const { bavail, bsize } = statfsSync(RAM_DISK)
    return Math.min(bavail * bsize, process.availableMemory()) >= MIN_FREE_BYTES ? RAM_DISK : tmpdir()
  } catch {
    return tmpdir()
  }
}
