// The thread of the SQLite journal as one text. A thread that starts from a file would not find it in an application's bundle; a
// text travels with every bundler.
import { build } from 'esbuild'

/** @returns the text, and the modules that are in it, relative to the root */
export async function threadProgram() {
  const { outputFiles, metafile } = await build({
    absWorkingDir: new URL('..', import.meta.url).pathname,
    entryPoints: ['src/core/journal/sqlite/thread.ts'],
    bundle: true,
    platform: 'node',
    // What Node runs from a text is CommonJS.
    format: 'cjs',
    target: 'node22',
    write: false,
    metafile: true,
  })
  return { text: outputFiles[0].text, modules: Object.keys(metafile.inputs) }
}
