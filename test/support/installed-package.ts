/** Builds, packs and unpacks the package into an application's node_modules, as npm would install it. */
import { spawnSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  statSync,
  symlinkSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { repositoryRoot } from './bundle.ts'
import { copyTree, removeTree } from './files.ts'

/** The runtime dependencies. Nothing else from the repository's `node_modules` is installed. */
const dependencies = ['ky', 'p-retry', 'is-network-error', 'idb-keyval', 'uuid']

/** Everything that the package is built from. */
const INPUTS = [
  'src',
  'scripts',
  'package.json',
  'package-lock.json',
  'tsconfig.json',
  'tsconfig.build.json',
  'LICENSE',
  'README.md',
]

/**
 * Installs it into `<folder>/node_modules/billonce`, with its dependencies beside it and nothing else.
 *
 * @returns the folder of the package
 */
export function installPackage(folder: string): string {
  const installed = join(folder, 'node_modules/billonce')
  mkdirSync(installed, { recursive: true })
  // No paths as arguments: the tar of Git for Windows takes `C:` for a host name.
  step('tar -xzf - --strip-components=1', installed, readFileSync(pack()))
  for (const name of dependencies) {
    const from = join(repositoryRoot, 'node_modules', name)
    if (existsSync(from)) copyTree(from, join(folder, 'node_modules', name))
  }
  return installed
}

/** Packs the sources, unless another test file has already packed the very same ones. Returns the tarball's path. */
export function pack(): string {
  const files = INPUTS.flatMap((name) => {
    const path = join(repositoryRoot, name)
    if (statSync(path).isFile()) return [name]
    return readdirSync(path, { recursive: true, encoding: 'utf8' }).map((below) => join(name, below))
  }).filter((name) => statSync(join(repositoryRoot, name)).isFile())
  const digest = createHash('sha256')
  for (const name of files.toSorted()) digest.update(`\0${name}\0`).update(readFileSync(join(repositoryRoot, name)))
  const cache = join(repositoryRoot, '.cache/packages')
  const tarball = join(cache, `${digest.digest('hex')}.tgz`)
  if (existsSync(tarball)) return tarball
  mkdirSync(cache, { recursive: true })
  for (const stale of readdirSync(cache).map((name) => join(cache, name))) {
    if (!stale.startsWith(tarball)) removeTree(stale)
  }

  // Build in a separate folder, because another test file or `./dev check` may build at the same time.
  // Its name has a space and an accent, so every test of the package fails if the build cannot handle them.
  const source = mkdtempSync(join(tmpdir(), 'billonce-pack José '))
  try {
    for (const name of INPUTS) copyTree(join(repositoryRoot, name), join(source, name))
    symlinkSync(join(repositoryRoot, 'node_modules'), join(source, 'node_modules'), 'junction')
    step('npm pack --silent', source)
    // Another worker must never see half a file.
    const partial = `${tarball}.${process.pid}`
    copyTree(
      join(
        source,
        readdirSync(source).find((name) => name.endsWith('.tgz'))!,
      ),
      partial,
    )
    renameSync(partial, tarball)
    return tarball
  } finally {
    removeTree(source)
  }
}

/** Uses a shell, because on Windows npm is a batch file. */
function step(command: string, cwd: string, input: Buffer | string = ''): void {
  const { status, stdout, stderr } = spawnSync(command, { cwd, input, shell: true, encoding: 'utf8' })
  if (status !== 0) throw new Error(`${command}\n${stdout}${stderr}`)
}
