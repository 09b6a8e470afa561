/** Loads another copy of the package, with its own classes and module state, as a second bundle or installation has. */
import { execFileSync, spawnSync } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { repositoryRoot } from './bundle.ts'
import { loadBundled } from './load-bundled.ts'

/** The last release that recognized clients and `declined()` by object identity alone. */
const OLD_RELEASE = '532e8e5'

/** `false` in a shallow clone. */
export const hasOldRelease: boolean =
  spawnSync('git', ['cat-file', '-e', OLD_RELEASE], { cwd: repositoryRoot }).status === 0

export type PackageCopy = typeof import('billonce') &
  Pick<typeof import('billonce/desk'), 'listEntries' | 'journalHealth'> &
  Pick<typeof import('billonce/fetch'), 'SdkCallError'> &
  Pick<typeof import('billonce/inbox'), 'createInbox' | 'declined'> &
  Pick<typeof import('billonce/meter'), 'meter' | 'CountFailedError'> &
  Pick<typeof import('billonce/postgres'), 'enqueueIn'>

export async function loadCopy(
  version: 'same' | 'old-release' | `${number}.${number}.${number}`,
): Promise<PackageCopy> {
  // Inside the repository, so that the copy finds the dependencies.
  const cache = join(repositoryRoot, '.cache')
  mkdirSync(cache, { recursive: true })
  const folder = mkdtempSync(join(cache, 'copy-'))
  try {
    if (version === 'old-release') {
      const archive = join(folder, 'release.tar')
      execFileSync('git', ['archive', '-o', archive, OLD_RELEASE, 'src', 'package.json'], { cwd: repositoryRoot })
      execFileSync('tar', ['-xf', archive], { cwd: folder })
    } else {
      for (const name of ['src', 'package.json'])
        cpSync(join(repositoryRoot, name), join(folder, name), { recursive: true })
    }
    if (version !== 'same' && version !== 'old-release') {
      const file = join(folder, 'src/core/client/internals.ts')
      writeFileSync(file, readFileSync(file, 'utf8').replace(/VERSION = '.*'/, `VERSION = '${version}'`))
    }
    const { exports } = JSON.parse(readFileSync(join(folder, 'package.json'), 'utf8')) as {
      exports: Record<string, { default: string }>
    }
    const sources = ['./desk', './fetch', './inbox', './meter', './postgres', '.'].map((subpath) =>
      join(folder, exports[subpath]?.default.replace(/dist\/(.*)\.js$/, 'src/$1.ts') ?? ''),
    )
    return await loadBundled<PackageCopy>(...sources)
  } finally {
    rmSync(folder, { recursive: true })
  }
}
