/** In an installed copy, "go to definition" opens the source. Only TypeScript's server follows declaration maps. */
import { spawn } from 'node:child_process'
import { existsSync, globSync, mkdtempSync, readFileSync, realpathSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join, relative } from 'node:path'
import { createInterface } from 'node:readline'
import ts from 'typescript'
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest'
import { removeTree } from '../support/files.ts'
import { installPackage } from '../support/installed-package.ts'

// The package `typescript` only re-exports the one that has the server.
const TSSERVER = join(dirname(ts.getDefaultLibFilePath({})), 'tsserver.js')

const PROGRAM = [
  "import { type BillingClient, createBillingClient } from 'billonce'",
  "import { sqliteJournal } from 'billonce/stores/sqlite'",
  'declare const billing: BillingClient',
  'createBillingClient',
  'sqliteJournal',
  'billing.resume',
]

const folder = realpathSync(mkdtempSync(join(tmpdir(), 'billonce-maps-')))
let installed: string

beforeAll(() => {
  installed = installPackage(folder)
  const compilerOptions = { module: 'node16', noLib: true, types: [] }
  writeFileSync(join(folder, 'tsconfig.json'), JSON.stringify({ compilerOptions }))
}, 120_000)
afterAll(() => removeTree(folder))

test.each([
  ['an ES module', 'app.mts'],
  ['CommonJS', 'app.cts'],
])('"go to definition" opens the source from %s', async (_, name) => {
  const file = join(folder, name)
  writeFileSync(file, PROGRAM.join('\n'))

  expect(await findDefinitions(file, [4, 5, 6])).toEqual([
    'src/core/client/client.ts: createBillingClient',
    'src/journals/sqlite/journal.ts: sqliteJournal',
    expect.stringMatching(/^src\/core\/client\/.*: resume$/),
  ])
})

test('every declaration file has a map to a source in the package, and no map is left over', () => {
  const maps = globSync('dist/**/*.map', { cwd: installed })
  const declarations = globSync('dist/**/*.d.ts', { cwd: installed })
  expect(new Set(maps)).toEqual(new Set(declarations.map((path) => `${path}.map`)))

  const sources = maps.flatMap((path) => {
    const map = JSON.parse(readFileSync(join(installed, path), 'utf8')) as { sources: string[] }
    return map.sources.map((source) => join(dirname(path), source))
  })
  expect(sources).toContain('src/index.ts')
  expect(sources.filter((path) => !existsSync(join(installed, path)))).toEqual([])
})

/** For the last name on each of these lines, returns the file that an editor opens and the word at its cursor. */
async function findDefinitions(file: string, lines: readonly number[]): Promise<string[]> {
  const server = spawn(process.execPath, [TSSERVER, '--disableAutomaticTypingAcquisition'])
  onTestFinished(() => void server.kill())

  const requests = [
    { command: 'open', arguments: { file } },
    ...lines.map((line) => ({ command: 'definition', arguments: { file, line, offset: PROGRAM[line - 1]?.length } })),
  ]
  for (const [seq, request] of requests.entries())
    server.stdin.write(`${JSON.stringify({ seq, type: 'request', ...request })}\n`)

  const definitions: string[] = []
  for await (const message of createInterface(server.stdout)) {
    if (!message.includes('"command":"definition"')) continue

    const { body } = JSON.parse(message) as ts.server.protocol.DefinitionResponse
    const { file: path, start } = body?.[0] ?? expect.fail(message)
    const atCursor = readFileSync(path, 'utf8')
      .split('\n')
      [start.line - 1]?.slice(start.offset - 1)
    definitions.push(`${relative(installed, path)}: ${atCursor?.split(/\W/)[0]}`)
    if (definitions.length === lines.length) break
  }

  return definitions
}
