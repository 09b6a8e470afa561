/** The contents of `fc`. It is a module, because an object could not hold types such as `fc.Arbitrary`. */
import * as fc from 'fast-check'
import { REPLAY_PATH, SEED } from './length.ts'
import { HistoryTracker } from './replay.ts'

export * from 'fast-check'

fc.configureGlobal({ seed: SEED })

/** Like fast-check's `assert`. It also cleans up after each case, and prints the command that replays a failed one. */
export function assert<Case>(property: fc.IAsyncProperty<Case>, parameters?: fc.Parameters<Case>): Promise<void>
export function assert<Case>(property: fc.IProperty<Case>, parameters?: fc.Parameters<Case>): void
export function assert<Case>(property: fc.IRawProperty<Case>, parameters?: fc.Parameters<Case>): Promise<void> | void {
  const tracker = new HistoryTracker()
  let id = { seed: SEED, path: REPLAY_PATH ?? '0' }
  const reportIfFailed = <Result>(result: Result): Result => {
    if (result !== null && !fc.PreconditionFailure.isFailure(result)) tracker.reportFailure(id)
    return result
  }

  const tracked: fc.IRawProperty<Case> = {
    isAsync: () => property.isAsync(),
    shrink: (value) => property.shrink(value),
    runBeforeEach: () => property.runBeforeEach(),
    runAfterEach: () => property.runAfterEach(),
    generate(random, runId) {
      id = { seed: SEED, path: REPLAY_PATH ?? String(runId) }
      return property.generate(random, runId)
    },
    run: (value) =>
      property.isAsync()
        ? tracker.play(id, async () => reportIfFailed(await property.run(value)))
        : reportIfFailed(property.run(value)),
  }

  const replay = REPLAY_PATH === undefined ? {} : { path: REPLAY_PATH, numRuns: 1, endOnFailure: true }
  return fc.assert(tracked, { ...parameters, ...replay })
}
