/** Plays random histories independently of each other, and prints the command that replays a failed one. */
import { relative } from 'node:path'
import { TestRunner, vi } from 'vitest'
import type { RunnerTestCase } from 'vitest'
import { isLong, isReplay, SEED } from './length.ts'
import { seeded } from './seeded.ts'
import { quote } from './shell.ts'
import { flushPending, restartVirtualTime } from './world.ts'

/** `path` is the number of a property's case. Any other history depends only on its seed. */
export interface HistoryId {
  readonly seed: number
  readonly path?: string
}

function formatCommand(test: RunnerTestCase, { seed, path = '0' }: HistoryId): string {
  const file = relative(process.cwd(), test.file.filepath).replaceAll('\\', '/')
  const pattern = `^${test.fullTestName.replaceAll(/[$()*+.?[\\\]^{|}]/g, '\\$&')}$`
  // Unlike `--long`, the variable does not require every database.
  const length = isLong || test.tags?.includes('long') ? 'BILLONCE_TEST_LONG=1 ' : ''
  const variables = `${length}BILLONCE_TEST_SEED=${seed} BILLONCE_TEST_REPLAY=${path}`
  return `${variables} ./dev test --node ${quote(file)} -t ${quote(pattern)}`
}

/** Adds a replay command to the current test's error: for its first failed history, or the one that timed out. */
export class HistoryTracker {
  readonly #test = TestRunner.getCurrentTest<RunnerTestCase>()
  #running: HistoryId | undefined
  #message: string | undefined

  constructor() {
    this.#test.context.onTestFailed(({ task }) => {
      if (this.#running) this.reportFailure(this.#running)
      const [error] = task.result?.errors ?? []
      if (error && this.#message) error.message += `\n\n${this.#message}\n`
    })
  }

  reportFailure(id: HistoryId): void {
    if (this.#message) return
    this.#message = `Replay: ${formatCommand(this.#test, id)}`
    // Shrinking can take minutes, and the run may be stopped before vitest prints the error.
    process.stderr.write(`\n${this.#message}\n`)
  }

  /** Plays one history. In virtual time, it also stops the clients that the history leaves running. */
  async play<Result>(id: HistoryId, run: () => Result | Promise<Result>): Promise<Result> {
    const { signal } = this.#test.context
    // After a timeout, a loop would go on beside the next tests of this worker, and make them fail too.
    signal.throwIfAborted()

    const isVirtual = vi.isFakeTimers()
    if (isVirtual) {
      // A replay has no earlier histories, so neither the jitter nor the clocks may depend on them.
      Math.random = seeded(id.path === undefined ? id.seed : 1)
      restartVirtualTime()
    }

    this.#running = id
    try {
      return await run()
    } catch (error) {
      this.reportFailure(id)
      throw error
    } finally {
      this.#running = undefined
      // `close()` may hang after a failure. Without its timers, an idle client never runs again.
      if (isVirtual) await flushPending()
      if (isVirtual && !signal.aborted) vi.clearAllTimers()
    }
  }
}

/** The first `count` seeds of this run. A replay has only one. */
export function listSeeds(count: number): number[] {
  return Array.from({ length: isReplay ? 1 : count }, (_, index) => SEED + index)
}

/** Plays one history for each of `count` seeds, until one throws. */
export async function forEachSeed(count: number, run: (seed: number) => Promise<void>): Promise<void> {
  const tracker = new HistoryTracker()
  for (const seed of listSeeds(count)) await tracker.play({ seed }, () => run(seed))
}

/** For a test that is a single history, and cleans up in its own hooks. */
export function printReplayOnFailure(seed: number): void {
  const test = TestRunner.getCurrentTest<RunnerTestCase>()
  const tracker = new HistoryTracker()
  test.context.onTestFailed(() => tracker.reportFailure({ seed }))
}
