/**
 * Installs a sample application from `test/apps`, for tests that need a real framework. It takes a while,
 * so tag those tests `long`, or `full` if CI has to run them.
 */
import { execFileSync } from 'node:child_process'
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { repositoryRoot } from './bundle.ts'
import { copyTree } from './files.ts'
import { installPackage } from './installed-package.ts'

/**
 * Copies `<parent>/<name>` to a temporary folder, and installs its locked packages and the packed billonce there.
 * Install scripts do not run.
 *
 * @returns the folder, which the caller has to remove
 */
export function installApp(name: string, parent: 'examples' | 'test/apps' = 'test/apps'): string {
  const folder = mkdtempSync(join(tmpdir(), `billonce-${name}-`))
  // `./dev nextjs` runs its example in place, and leaves these folders there.
  const filter = (path: string): boolean => !['.next', 'node_modules'].includes(basename(path))
  copyTree(join(repositoryRoot, parent, name), folder, { filter })
  execFileSync('npm', ['ci', '--ignore-scripts', '--prefer-offline', '--no-audit', '--no-fund'], { cwd: folder })
  installPackage(folder)
  return folder
}
