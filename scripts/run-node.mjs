import { spawnSync } from 'node:child_process'

/** Runs Node with these arguments, and exits with its code if it fails. */
export function runNodeOrExit(...args) {
  const { status } = spawnSync(process.execPath, args, { stdio: 'inherit' })
  if (status !== 0) process.exit(status ?? 1)
}
