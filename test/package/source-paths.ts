/** Paths relative to src, for the tests that allow or forbid them. */
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { repositoryRoot } from '../support/bundle.ts'

export const sources: readonly string[] = readdirSync(join(repositoryRoot, 'src'), { recursive: true })
  .map((path) => String(path).replaceAll('\\', '/'))
  .filter((path) => path.endsWith('.ts'))

const checkedPrefixes = new Set<string>()

/** @throws if a prefix matches no file, because a rule that forbids a path would pass silently once that path has moved */
export function isIn(path: string, prefixes: readonly string[]): boolean {
  for (const prefix of prefixes.filter((one) => !checkedPrefixes.has(one))) {
    if (!sources.some((source) => source.startsWith(prefix))) throw new Error(`No file in src begins with ${prefix}.`)
    checkedPrefixes.add(prefix)
  }

  return prefixes.some((prefix) => path.startsWith(prefix))
}
