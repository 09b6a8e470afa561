import { warnOnce } from './warn-once.ts'

/**
 * Returns the result of a user's function that has to be synchronous, or `undefined` if it is a promise. A promise would
 * count as `true`, and its rejection would end the process.
 */
export function ignorePromise<T>(result: T, functionName: string): T | undefined {
  if (typeof (result as Partial<PromiseLike<unknown>> | undefined)?.then !== 'function') return result

  Promise.resolve(result).catch(() => {})
  warnOnce(`${functionName} returned a promise, whose result is ignored. Make it synchronous.`)
  return undefined
}
