/**
 * Replaces `rmSync` and `cpSync`. On Windows, some supported versions of Node ignore a path that is not ASCII there, or
 * crash: https://github.com/nodejs/node/issues/61067, https://github.com/nodejs/node/issues/54476
 */
// oxlint-disable-next-line no-restricted-imports -- not called on Windows
import { copyFileSync, lstatSync, mkdirSync, readdirSync, rmdirSync, rmSync, statSync, unlinkSync } from 'node:fs'
import { dirname, join } from 'node:path'

/** Removes a file, a link, or a folder with its contents. The path need not exist. */
export function removeTree(path: string): void {
  // Retries, because a process that was just killed may still create files.
  if (process.platform !== 'win32') return rmSync(path, { recursive: true, force: true, maxRetries: 5 })

  const stat = lstatSync(path, { throwIfNoEntry: false })
  if (stat === undefined) return
  if (!stat.isDirectory()) return unlinkSync(path)

  for (const name of readdirSync(path)) removeTree(join(path, name))
  rmdirSync(path)
}

/** Copies a file, or a folder with its contents, and creates the parent folders. */
export function copyTree(from: string, to: string, options: { filter?: (from: string) => boolean } = {}): void {
  if (options.filter?.(from) === false) return

  if (statSync(from).isDirectory()) {
    mkdirSync(to, { recursive: true })
    for (const name of readdirSync(from)) copyTree(join(from, name), join(to, name), options)
  } else {
    mkdirSync(dirname(to), { recursive: true })
    copyFileSync(from, to)
  }
}
