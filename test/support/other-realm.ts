import { runInNewContext } from 'node:vm'

/**
 * Creates a Date in another realm (a context with its own globals), so `instanceof Date` is false for it.
 * Under Jest, the library sees such a Date whenever Node itself creates one.
 */
export function createForeignDate(atMs: number): Date {
  return runInNewContext(`new Date(${atMs})`)
}
