// Lets `npm test` and `npm run demo` start on any Node, and without bash. ./dev does the same in .ci/env.sh.
import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { delimiter, join, resolve } from 'node:path'

const LOCKED_BIN = resolve('.ci/node/node_modules/.bin')
const LOCKED_NODE = join(LOCKED_BIN, 'node')

/** Returns only on a supported Node. On an older one, it runs the script again on the locked Node, and then exits. */
export function requireSupportedNode() {
  const version = process.versions.node
  if (Number.parseInt(version, 10) >= 26) return

  if (!installLockedNode()) {
    console.error(`Node 26 or newer is needed, found: v${version}. See https://nodejs.org or your version manager.`)
    process.exit(1)
  }

  console.error(`node: v${version} is too old, using the version locked in .ci/node`)
  const env = { ...process.env, PATH: LOCKED_BIN + delimiter + process.env.PATH }
  process.exit(spawnSync(LOCKED_NODE, process.argv.slice(1), { env, stdio: 'inherit' }).status ?? 1)
}

/** Returns whether it starts. The locked build is for Linux x64 with glibc. */
function installLockedNode() {
  if (process.platform !== 'linux' || process.arch !== 'x64') return false

  if (!existsSync(LOCKED_NODE)) spawnSync('npm', ['ci', '--prefix', '.ci/node'], { stdio: ['ignore', 2, 2] })
  return spawnSync(LOCKED_NODE, ['--version']).status === 0
}

/** Runs Node with these arguments, and exits with its code if it fails. */
export function runNodeOrExit(...args) {
  const { status } = spawnSync(process.execPath, args, { stdio: 'inherit' })
  if (status !== 0) process.exit(status ?? 1)
}
