/** Handles Ctrl-C while a command sends. */
import { EXIT } from '../errors.ts'
import type { Output } from '../output/output.ts'

/**
 * The first Ctrl-C aborts the signal, which stops new requests but lets running ones finish. The second exits at once.
 */
export async function runInterruptibly<T>(out: Output, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
  const controller = new AbortController()
  const onInterrupt = (): void => {
    if (controller.signal.aborted) process.exit(EXIT.interrupted)
    controller.abort()
    out.note('\nFinishing running requests. Press Ctrl-C again to stop at once. Unsent entries stay in the journal.')
  }
  process.on('SIGINT', onInterrupt)
  try {
    return await work(controller.signal)
  } finally {
    process.off('SIGINT', onInterrupt)
  }
}
