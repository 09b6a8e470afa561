// Bundles the SQLite journal's worker thread into a string. A worker that starts from a file breaks once an application
// is bundled, because the file is left behind. A string works with every bundler.
import { fileURLToPath } from 'node:url'
import { build } from 'esbuild'

/** @returns the code, and the paths of the bundled modules relative to the repository root */
export async function threadProgram() {
  const { outputFiles, metafile } = await build({
    absWorkingDir: fileURLToPath(new URL('..', import.meta.url)),
    entryPoints: ['src/journals/sqlite/thread.ts'],
    bundle: true,
    platform: 'node',
    // Node evaluates a worker's code string as CommonJS.
    format: 'cjs',
    target: 'node26',
    write: false,
    metafile: true,
  })
  return { text: outputFiles[0].text, modules: Object.keys(metafile.inputs) }
}
