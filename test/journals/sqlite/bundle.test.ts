/** The SQLite worker thread must start from a bundled server, whatever the bundler's options. */
// @module-tag full
import { execFileSync } from 'node:child_process'
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { build } from 'vite'
import { removeTree } from '../../support/files.ts'
import { threadAsText } from '../../support/thread-as-text.ts'

// Generous timeouts, because disks and process startup are slow on a busy machine.
vi.setConfig({ testTimeout: 120_000, hookTimeout: 60_000 })

let folder = ''
beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), 'billonce-'))
})
afterEach(() => removeTree(folder))

const forms = {
  plain: {},
  minified: { minify: true },
  'with keepNames': { keepNames: true },
  'minified with keepNames': { minify: true, keepNames: true },
  'minified for ES2017': { minify: true, target: 'es2017' },
  'as one CommonJS file': { format: 'cjs' },
} as const satisfies Readonly<Record<string, { minify?: true; keepNames?: true; target?: string; format?: 'cjs' }>>

test.each(Object.entries(forms))('starts the SQLite worker from a server bundle: %s', async (_name, form) => {
  const {
    minify = false,
    keepNames = false,
    target = 'node26',
    format = 'es',
  } = { ...form } as {
    minify?: boolean
    keepNames?: boolean
    target?: string
    format?: 'es' | 'cjs'
  }

  await build({
    configFile: false,
    logLevel: 'error',
    plugins: [threadAsText],
    ssr: { noExternal: true },
    resolve: { conditions: ['billonce-source', 'node', 'module', 'import', 'default'] },
    build: {
      ssr: true,
      outDir: folder,
      target,
      minify,
      rolldownOptions: {
        input: join(import.meta.dirname, '../programs/journal.ts'),
        output: { format, keepNames, entryFileNames: `server.${format === 'es' ? 'mjs' : 'cjs'}` },
      },
    },
  })
  const file = join(folder, `server.${format === 'es' ? 'mjs' : 'cjs'}`)
  const text = execFileSync(process.execPath, [file, 'insert', join(folder, 'journal.sqlite')], { encoding: 'utf8' })
  expect(JSON.parse(text)).toEqual({ inserted: true })
})
