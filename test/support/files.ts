/** `rmSync` and `cpSync` with the options that all tests need. */
import { cpSync, rmSync } from 'node:fs'

/** Removes a file, a link, or a folder with its contents. The path need not exist. */
export function removeTree(path: string): void {
  // Retries, because a process that was just killed may still create files.
  rmSync(path, { recursive: true, force: true, maxRetries: 5 })
}

/** Copies a file, or a folder with its contents, and creates the parent folders. */
export function copyTree(from: string, to: string, options: { filter?: (from: string) => boolean } = {}): void {
  cpSync(from, to, { recursive: true, dereference: true, ...options })
}
