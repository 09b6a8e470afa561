/** Loads sources as one bundle, which loads and runs faster than the modules that vitest transforms one by one. */
import { mkdirSync, mkdtempSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { build } from 'esbuild'
import { removeTree } from './files.ts'

/** Returns the exports of all these files. Each call gives a new copy of them, and of the sources that they import. */
export async function loadBundled<Exports>(...paths: string[]): Promise<Exports> {
  return await loadPackage(() => {}, paths)
}

/**
 * Like `loadBundled`, for another version of billonce.
 *
 * @param write puts that version's `package.json` and `src` into an empty folder
 * @param modules public names such as `billonce/credits`, or paths such as `./src/index.ts`
 */
export async function loadPackage<Exports>(write: (folder: string) => void, modules: string[]): Promise<Exports> {
  // Inside the repository, so that the bundle finds the dependencies.
  const cache = join(import.meta.dirname, '../../.cache')
  mkdirSync(cache, { recursive: true })
  const folder = mkdtempSync(join(cache, 'bundle-'))
  const contents = modules.map((module) => `export * from ${JSON.stringify(module)}`).join('\n')
  const outfile = join(folder, 'bundle.mjs')
  try {
    write(folder)
    await build({
      stdin: { contents, resolveDir: folder },
      outfile,
      bundle: true,
      platform: 'node',
      format: 'esm',
      target: 'node26',
      // The first two releases name the condition `source`.
      conditions: ['billonce-source', 'source'],
      external: ['ky', 'p-retry', 'pg', 'uuid'],
    })
    // vitest would intercept `import()`.
    return createRequire(import.meta.url)(outfile) as Exports
  } finally {
    removeTree(folder)
  }
}
