/** run-plan.ts as one bundle, which runs faster than the modules that vitest transforms. */
import { join } from 'node:path'
import { loadBundled } from '../support/load-bundled.ts'

export const { explain, runCollectPlan, runPlan, runLivenessPlan, runPinnedPlan } = await loadBundled<
  typeof import('./run-plan.ts')
>(join(import.meta.dirname, 'run-plan.ts'))
