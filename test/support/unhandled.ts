import { flushPending } from './world.ts'

/** Collects the unhandled rejections that occur while `action` runs. */
export async function collectUnhandled(action: () => Promise<void>): Promise<unknown[]> {
  const unhandled: unknown[] = []
  const before = process.listeners('unhandledRejection')
  process.removeAllListeners('unhandledRejection')
  process.on('unhandledRejection', (reason) => unhandled.push(reason))
  try {
    await action()
    await flushPending()
  } finally {
    process.removeAllListeners('unhandledRejection')
    for (const listener of before) process.on('unhandledRejection', listener)
  }
  return unhandled
}
