/** The look-ups of `start()`. */
import type { WriteContext } from '../delivery/context.ts'
import { reconcileWithDialects } from '../delivery/evidence.ts'

export class BackgroundLookUps {
  #isLookingUp = false
  readonly #context: WriteContext

  constructor(context: WriteContext) {
    this.#context = context
  }

  /** Asks the server for the status of the `accepted` and `unknown` entries. Never rejects. */
  async run(signal: AbortSignal): Promise<void> {
    /** The maximum random delay between two look-ups, so that clients that start together do not flood the server. */
    const MAX_LOOK_UP_GAP_MS = 6000
    if (this.#isLookingUp) return
    this.#isLookingUp = true
    const { journal, receiver } = this.#context
    const { runtime } = receiver
    let isFirst = true
    const pause = async (): Promise<void> => {
      if (!isFirst) await runtime.sleep(runtime.random() * MAX_LOOK_UP_GAP_MS, signal, 'idle')
      isFirst = false
    }
    try {
      if (journal.sumCounts(await journal.countOpen(true), ['accepted', 'unknown']) > 0)
        await reconcileWithDialects(this.#context, { concurrency: 1, isOver: () => signal.aborted, pause })
    } catch {
      // Failures are emitted as events.
    }
    this.#isLookingUp = false
  }
}
