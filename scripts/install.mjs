// Installs the locked packages unless node_modules already has them. ./dev and most npm scripts run it first.
//
// A plain `npm ci` leaves out the tools workspace (`workspaces=false` in .npmrc). npm runs that same install for every
// user who installs billonce from git, and the tools would make it several times slower.
//
// With the argument `runtime`, it installs only the production dependencies, and with `root` all but the tools.
import { execSync, spawnSync } from 'node:child_process'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { rm } from 'node:fs/promises'

const SELECTIONS = {
  runtime: '--omit=dev',
  root: '--include=dev',
  all: '--workspaces --include-workspace-root --include=dev',
}

const [mode = 'all'] = process.argv.slice(2)
const isRuntimeOnly = mode === 'runtime'
// npm writes this file last, so it is missing after an interrupted install.
const hiddenLockfile = 'node_modules/.package-lock.json'
// npm prefers this file to package-lock.json (https://docs.npmjs.com/cli/v11/configuring-npm/npm-shrinkwrap-json).
const lockfileWithUrls = 'npm-shrinkwrap.json'

// A killed install may have left it.
await rm(lockfileWithUrls, { force: true })

if (!isInstalled()) {
  // `npm ci` starts from nothing, which takes minutes. After a pull, only the changed packages have to be installed.
  const isUpdate = mode === 'all' && existsSync(hiddenLockfile) && existsSync('node_modules/billonce-tools')
  // The sources run without a build, so no lifecycle script is needed.
  // Some tools ask for a newer Node than billonce does, and npm warns of each (EBADENGINE) even if it omits them.
  const command = `npm ${isUpdate ? 'install --no-save' : 'ci'} --ignore-scripts --loglevel=error ${SELECTIONS[mode]}`
  console.error(`Installing the locked packages: ${command}`)
  // Ctrl-C stops npm. This process has to go on, and remove the file.
  process.on('SIGINT', () => {})
  if (mode === 'all' && !isUpdate) writeLockfileWithUrls()
  // npm's output goes to stderr, because the stdout of the calling script may be parsed.
  process.exitCode = spawnSync(command, { shell: true, stdio: ['ignore', 2, 2] }).status ?? 1
  await rm(lockfileWithUrls, { force: true })
}

/**
 * Our lockfile names no registry, so npm would download every package's metadata only to learn its tarball's URL. That
 * doubles the time of the install. The checksums are still those of package-lock.json.
 */
function writeLockfileWithUrls() {
  const registry = execSync('npm config get registry', { encoding: 'utf8' }).trim().replace(/\/$/, '')
  const lockfile = JSON.parse(readFileSync('package-lock.json', 'utf8'))

  for (const [path, locked] of Object.entries(lockfile.packages)) {
    const name = locked.name ?? path.split('node_modules/').at(-1)
    if (locked.integrity) locked.resolved ??= `${registry}/${name}/-/${name.split('/').at(-1)}-${locked.version}.tgz`
  }

  writeFileSync(lockfileWithUrls, JSON.stringify(lockfile))
}

function isInstalled() {
  if (!existsSync(hiddenLockfile)) return false
  const installed = JSON.parse(readFileSync(hiddenLockfile, 'utf8')).packages
  const locked = Object.entries(JSON.parse(readFileSync('package-lock.json', 'utf8')).packages)
  return locked.every(([path, { dev, devOptional, link, optional, integrity }]) => {
    if (!path.startsWith('node_modules/')) return true
    // The only link is the tools workspace.
    if (isRuntimeOnly && (dev || devOptional || link)) return true
    // An optional package may be for another platform.
    return installed[path] === undefined ? optional === true : installed[path].integrity === integrity
  })
}
