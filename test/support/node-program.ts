/** Lets tests run our TypeScript programs in a separate Node process. */
import { hash } from 'node:crypto'
import { mkdirSync, renameSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { build, type OnLoadResult } from 'esbuild'
import { programText } from './thread-as-text.ts'

/** Node flags that resolve `billonce` to the sources. They go before the program's path. */
export const nodeArguments: readonly string[] = ['--conditions=billonce-source']

/**
 * Bundles a program with the sources that it imports, and returns the bundle's path. For a program that a test starts
 * many times: the bundle starts in a third of the time.
 */
export async function bundleProgram(path: string): Promise<string> {
  // Inside the repository, so that the bundle finds the external packages.
  const outfile = join(import.meta.dirname, '../../.cache/programs', `${hash('sha1', path)}.mjs`)
  const thread = async (): Promise<OnLoadResult> => ({
    contents: `export const program = ${JSON.stringify(await programText())}`,
  })
  const { outputFiles } = await build({
    entryPoints: [path],
    outfile,
    write: false,
    bundle: true,
    platform: 'node',
    format: 'esm',
    target: 'node26',
    conditions: ['billonce-source'],
    external: ['cli-progress', 'commander', 'libsql', 'pg'],
    plugins: [{ name: 'thread', setup: (bundler) => bundler.onLoad({ filter: /sqlite[\\/]program\.ts$/ }, thread) }],
  })
  // Another worker may be running the same program, so replace the file in one step.
  mkdirSync(dirname(outfile), { recursive: true })
  writeFileSync(`${outfile}.${process.pid}`, outputFiles[0]!.contents)
  renameSync(`${outfile}.${process.pid}`, outfile)
  return outfile
}
