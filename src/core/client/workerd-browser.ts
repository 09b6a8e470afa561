/** Replaces workerd.ts in browser bundles (`#workerd` in package.json), so that a page loads none of it. */
import type * as workerd from './workerd.ts'

export const createForRuntime: typeof workerd.createForRuntime = (options, create) => create(options)
