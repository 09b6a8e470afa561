/** The shapes of a config module. Each runs in a process, because vitest's `import()` treats CommonJS differently. */
// @module-tag full
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'
import { billonce, jsonLines, makeJournal, SCOPE, temporaryFolder } from './cli.ts'

const folder = temporaryFolder()
const [path, emptyPath] = [folder.file('journal.sqlite'), folder.file('empty.sqlite')]
beforeAll(async () => {
  await makeJournal(path)
  mkdirSync(folder.file('node_modules'))
  symlinkSync(repositoryRoot, folder.file('node_modules/billonce'))
})
afterAll(() => folder.remove())

/** Runs a command with a config module, whose source can use `journal`. */
function run(source: string, args: readonly string[], journalPath = path) {
  const [file, header] = source.startsWith('export ')
    ? ['config.mjs', "import { sqliteJournal } from 'billonce/stores/sqlite'"]
    : ['config.cjs', "const { sqliteJournal } = require('billonce/stores/sqlite')"]
  const journal = `const journal = sqliteJournal({ path: ${JSON.stringify(journalPath)} })`
  writeFileSync(folder.file(file), [header, journal, source].join('\n'))
  return billonce([...args, '--config', file], { cwd: folder.path })
}

test('finds the alerts of a promise in exports.default', async () => {
  const result = await run('exports.default = Promise.resolve({ journal })', ['alerts', '--json'])
  expect(result).toMatchObject({ code: 1, stdout: expect.stringContaining('order-twice'), stderr: '' })
})

test('fails the check for alerts on an empty journal', async () => {
  const { code, stderr } = await run('module.exports = { journal }', ['alerts', '--json'], emptyPath)
  expect(code).toBe(3)
  expect(JSON.parse(stderr)).toMatchObject({ error: { message: expect.stringContaining('config module is empty') } })
})

test('warns about an empty journal in other commands, and exits with 0', async () => {
  const { code, stderr } = await run('module.exports = { journal }', ['list', '--json'], emptyPath)
  expect(code).toBe(0)
  expect(jsonLines(stderr)).toEqual([{ warning: expect.stringContaining('config module is empty') }])
})

test('keeps console output out of the CSV, also after the module has loaded', async () => {
  const source = `console.log('connected')
    const close = journal.close.bind(journal)
    journal.close = () => (console.info('closing'), close())
    module.exports = { journal }`
  const { stdout, stderr } = await run(source, ['export'])
  expect(stdout).toBe((await billonce(['export', '--journal', path])).stdout)
  expect(stderr).toMatch(/connected.*closing/s)
})

describe('other configs', () => {
  test.for([
    'export default Promise.resolve({ journal })',
    'exports.options = { journal }',
    "exports.__esModule = true; exports.scope = 'shop'; exports.default = { journal }",
    'module.exports = { journal, options: { retry: 3 } }',
  ])('opens the journal of %s', async (source) => {
    expect(await run(source, ['alerts', '--json'])).toMatchObject({ code: 1, stderr: '' })
  })

  test.for([
    'module.exports = { billing: {} }',
    "module.exports = require('billonce').createBillingClient({ baseUrl: 'https://api.example.com', scope: 's', journal })",
    'module.exports = Promise.resolve()',
    'exports.default = exports',
  ])('warns about %s, and still runs', async (source) => {
    const { code, stderr } = await run(source, ['stats', '--json', '--journal', path])
    expect(code).toBe(0)
    expect(jsonLines(stderr)).toEqual([{ warning: expect.stringContaining('exports no client option') }])
  })

  test('reads a lookUp beside wrapped options', async () => {
    const result = await run('Object.assign(exports, { options: { journal }, lookUp: 1 })', ['stats'])
    expect(result).toMatchObject({ code: 2, stderr: expect.stringContaining('must be a function') })
  })

  test('exits with 2 if the promise rejects, and hides the database URL', async () => {
    const result = await run("exports.options = Promise.reject(new Error('No mongodb://ada:secret@db'))", ['alerts'])
    expect(result).toMatchObject({ code: 2, stderr: expect.stringContaining('cannot be loaded: No mongodb://…\n') })
  })

  test('warns only once about an empty journal with --scope', async () => {
    const { stderr } = await run('module.exports = { journal }', ['list', '--json', '--scope', SCOPE], emptyPath)
    expect(jsonLines(stderr)).toHaveLength(1)
  })
})
