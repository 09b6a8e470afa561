/**
 * Builds the sample applications (test/package/sample) from the installed package, in a separate folder. Each one is
 * built on first use.
 */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { repositoryRoot } from './bundle.ts'
import { bundle, byEsbuild } from './bundlers.ts'
import type { Built, Bundler, EsbuildForm, Target } from './bundlers.ts'
import { copyTree, removeTree } from './files.ts'
import { installPackage } from './installed-package.ts'

export interface SampleBuilds {
  /** Contains `node_modules` with the package, so programs in it resolve billonce as an application would. */
  readonly folder: string
  build(bundler: Bundler, target: Target): Promise<Built>
  /** Bundles the Node program with esbuild in this format, and returns the path of the single output file. */
  buildServer(form: EsbuildForm): Promise<string>
  remove(): void
}

const ENTRIES: Readonly<Record<Target, string>> = {
  browser: 'page.js',
  worker: 'worker.js',
  'edge-light': 'edge.js',
  workerd: 'edge.js',
  node: 'server.js',
  none: 'edge.js',
}

export function openSamples(): SampleBuilds {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-samples-'))
  installPackage(folder)
  copyTree(join(repositoryRoot, 'test/package/sample'), join(folder, 'sample'))
  const builds = new Map<string, Promise<Built>>()
  let servers = 0
  return {
    folder,
    build(bundler, target) {
      const name = `${bundler}-${target}`
      let built = builds.get(name)
      if (!built) {
        // Vite and webpack discover the worker where the page starts it; the others need it as a separate entry.
        const isListed = target === 'browser' && (bundler === 'esbuild' || bundler === 'rollup')
        built = bundle(bundler, {
          target,
          entry: join(folder, 'sample', ENTRIES[target]),
          outDir: join(folder, 'built', name),
          more: isListed ? { worker: join(folder, 'sample/worker.js') } : undefined,
        })
        builds.set(name, built)
      }
      return built
    },
    async buildServer(form) {
      const outDir = join(folder, 'built', `server-${(servers += 1)}`)
      await byEsbuild({ target: 'node', entry: join(folder, 'sample/server.js'), outDir }, form)
      return join(outDir, form.format === 'cjs' ? 'app.cjs' : 'app.mjs')
    },
    remove: () => removeTree(folder),
  }
}
