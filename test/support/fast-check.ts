/** fast-check with the seed of this run. */
import * as fc from 'fast-check'
import { SEED } from './length.ts'

fc.configureGlobal({ seed: SEED })

export { fc }
