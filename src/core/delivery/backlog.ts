/**
 * Counts the entries that wait to be delivered, so that background calls are refused before the disk is full. The
 * journal counts now and then; between two counts, this client adds its own new entries.
 */
import { guarded } from './context.ts'
import type { Backlog, Context } from './context.ts'
import { firstOf } from '../runtime.ts'

/** A count stays valid this long, unless new entries reach the limit. */
const HOLDS_MS = 5000
/** At the limit, the shortest time between two counts. */
const PAUSE_MS = 250

export function backlogOf(limit: number): Backlog {
  let count = 0
  let countedAtMs = -Infinity
  let counting: Promise<void> | undefined

  const countAgain = async (context: Context): Promise<void> => {
    const before = count
    const waiting = await countWaiting(context)
    // The count may or may not include entries added meanwhile. Add them, to be safe.
    count = waiting + (count - before)
    countedAtMs = context.runtime.monotonicMs()
  }

  return {
    async admit(context) {
      const ageMs = context.runtime.monotonicMs() - countedAtMs
      if (ageMs > (count < limit ? HOLDS_MS : PAUSE_MS)) {
        // If the count hangs, go on with the old one. Otherwise no background call would get through.
        const untilMs = context.runtime.monotonicMs() + HOLDS_MS
        counting ??= firstOf(context.runtime, countAgain(context), untilMs, undefined).finally(() => {
          counting = undefined
        })
        await counting
      }
      if (count >= limit) return false
      count += 1
      return true
    },
    release() {
      count -= 1
    },
  }
}

/** How many entries of this client's scope and endpoint wait to be delivered. */
export async function countWaiting(context: Context): Promise<number> {
  const { endpoint, scope } = context.settings
  const all = await guarded(context, 'list', () => context.store.countOpen())
  const here = all.filter((one) => one.endpoint === endpoint && one.scope === scope)
  const waiting = here.filter(({ state }) => state === 'pending' || state === 'sending')
  return waiting.reduce((sum, one) => sum + one.count, 0)
}
