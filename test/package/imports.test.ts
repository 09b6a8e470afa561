/**
 * What one does not import is not in the bundle: each name of the front door alone, and the client without what it does not
 * need. How large they are is held by .size-limit.json.
 */
import * as billonce from 'billonce'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { build } from 'esbuild'
import { expect, test } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'

/** The modules that leave code in a page's bundle with these exports: a file of src, or a package. */
async function modulesOf(names: string): Promise<string[]> {
  const { metafile } = await build({
    stdin: { contents: `export ${names} from './src/index.ts'`, resolveDir: repositoryRoot },
    absWorkingDir: repositoryRoot,
    bundle: true,
    format: 'esm',
    platform: 'browser',
    conditions: ['source', 'browser'],
    metafile: true,
    write: false,
    logLevel: 'error',
  })
  const [output] = Object.values(metafile.outputs)
  return Object.entries(output?.inputs ?? {})
    .filter(([, { bytesInOutput }]) => bytesInOutput > 0)
    .map(([path]) => /^(?:src|node_modules)\/(.*)$/.exec(path)?.[1] ?? path)
    .toSorted()
}

const isOfUuid = (path: string): boolean => path.startsWith('uuid/')

test.each<[name: string, modules: readonly string[]]>([
  ['unwrap', ['core/errors.ts', 'core/model/outcome.ts']],
  ['randomOperationId', ['core/errors.ts', 'core/model/key.ts']],
  ['defineWrite', ['core/errors.ts', 'core/model/key.ts', 'core/model/operation.ts']],
  ['InvalidInputError', ['core/errors.ts']],
  [
    'standard',
    [
      'core/receiver/standard.ts',
      'core/errors.ts',
      'core/model/key.ts',
      'core/model/operation.ts',
      'core/model/values.ts',
      'core/model/verdict.ts',
    ],
  ],
  [
    'forgetfulJournal',
    [
      'core/errors.ts',
      'core/model/entry.ts',
      'core/model/key.ts',
      'core/model/values.ts',
      'core/model/verdict.ts',
      'core/journal/codec.ts',
      'core/journal/memory.ts',
      'core/journal/store.ts',
    ],
  ],
])('%s alone brings what it needs and nothing else', async (name, modules) => {
  const found = await modulesOf(`{ ${name} }`)
  expect(found.filter((path) => !isOfUuid(path))).toEqual(modules.toSorted())
  // The random name is made by uuid; nothing else here needs it.
  expect(found.some(isOfUuid)).toBe(name === 'randomOperationId')
})

test.each(Object.keys(billonce).filter((name) => name !== 'createBillingClient'))(
  '%s brings nothing of the client',
  async (name) => {
    const ofClient =
      /^(?:core\/(?:delivery|client|runtime|journal\/(?:default|indexeddb|sqlite))|ky\/|p-retry\/|idb-keyval\/)/
    expect((await modulesOf(`{ ${name} }`)).filter((path) => ofClient.test(path))).toEqual([])
  },
)

test('the client brings its journal and none of the others, no exporter, no test kit and no random names', async () => {
  const modules = await modulesOf('{ createBillingClient }')
  expect(modules).toEqual(
    expect.arrayContaining(['core/client/client.ts', 'core/delivery/delivery.ts', 'core/journal/indexeddb/journal.ts']),
  )
  const others =
    /^(?:core\/journal\/(?:memory|sqlite|default-n)|backend\/|desk\/|usage\/|page\/|testing\/|cli\/|uuid\/.*v7)/
  expect(modules.filter((path) => others.test(path))).toEqual([])
})

test('the docs do not promise a smaller page than is held', () => {
  const limits = JSON.parse(readFileSync(join(repositoryRoot, '.size-limit.json'), 'utf8')) as {
    import: string
    limit: string
  }[]
  const { limit } = limits.find((one) => one.import === '{ createBillingClient }') ?? { limit: '' }
  const [, stated] = /loads about (\d+) kB/.exec(readFileSync(join(repositoryRoot, 'docs/facts.md'), 'utf8')) ?? []
  // Applications get newer dependencies than the locked ones, and those may be larger.
  expect(Number(stated) - Number.parseFloat(limit)).toBeGreaterThanOrEqual(0)
  expect(Number(stated) - Number.parseFloat(limit)).toBeLessThan(3)
})

test('importing for its types, or for nothing, brings nothing', async () => {
  expect(await modulesOf('{}')).toEqual([])
})
