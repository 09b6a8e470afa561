/** The contents of `fc`. It is a module, because an object could not hold types such as `fc.Arbitrary`. */
import * as fc from 'fast-check'
import { REPLAY_PATH, SEED } from './length.ts'
import { HistoryTracker } from './replay.ts'

export * from 'fast-check'

fc.configureGlobal({ seed: SEED })

/** Like fast-check's `assert`. It also cleans up after each case, and prints the command that replays a failed one. */
export function assert<Case>(property: fc.Property<Case>, parameters?: fc.Parameters<Case>): Promise<void> {
  const tracker = new HistoryTracker()
  let id = { seed: SEED, path: REPLAY_PATH ?? '0' }

  const tracked: fc.Property<Case> = {
    shrink: (value) => property.shrink(value),
    generate(random, runId) {
      id = { seed: SEED, path: REPLAY_PATH ?? String(runId) }
      return property.generate(random, runId)
    },
    run: (value, context) =>
      tracker.play(id, async () => {
        const result = await property.run(value, context)
        if (result !== null && !fc.PreconditionFailure.isFailure(result)) tracker.reportFailure(id)
        return result
      }),
  }

  const replay = REPLAY_PATH === undefined ? {} : { path: REPLAY_PATH, numRuns: 1, endOnFailure: true }
  return fc.assert(tracked, { ...parameters, ...replay })
}
