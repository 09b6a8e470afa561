/**
 * Measures the disk's raw flush latency: overwrites 512 bytes with O_DSYNC, or with a write and an fdatasync where that
 * flag is missing.
 */
import { closeSync, constants, fdatasyncSync, fsyncSync, openSync, writeSync } from 'node:fs'

export interface RawFlushes {
  /** The duration of each of a series of flushes, in milliseconds. */
  take(count: number): readonly number[]
  close(): void
}

export function rawFlushes(path: string): RawFlushes {
  const blocks = 4096
  const record = Buffer.alloc(512, 'x')
  const before = openSync(path, 'w')
  writeSync(before, Buffer.alloc(blocks * record.length, '-'))
  fsyncSync(before)
  closeSync(before)
  const flag = constants.O_DSYNC as number | undefined
  const file = openSync(path, constants.O_RDWR | (flag ?? 0))
  let next = 0
  return {
    take(count) {
      return Array.from({ length: count }, () => {
        const began = performance.now()
        writeSync(file, record, 0, record.length, (next++ % blocks) * record.length)
        if (flag === undefined) fdatasyncSync(file)
        return performance.now() - began
      })
    },
    close: () => closeSync(file),
  }
}
