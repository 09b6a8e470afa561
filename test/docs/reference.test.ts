/** Every option, error and event in the source has a row in the manual's tables, or a doc comment. */
// @module-tag full
import { globSync } from 'node:fs'
import { join } from 'node:path'
import ts from 'typescript'
import { beforeAll, expect, test } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'
import { textOf } from './markdown.ts'

let checker: ts.TypeChecker
/** The exports of all subpaths. */
let exported: readonly ts.Symbol[]

beforeAll(() => {
  const { exports } = JSON.parse(textOf('package.json')) as { exports: unknown }
  const sources = JSON.stringify(exports).match(/src\/[\w/-]+\.ts/g) ?? []
  const entries = sources.map((path) => join(repositoryRoot, path))
  const program = ts.createProgram(entries, {
    module: ts.ModuleKind.NodeNext,
    customConditions: ['billonce-source'],
    strict: true,
    types: [],
    lib: ['lib.esnext.d.ts'],
  })

  checker = program.getTypeChecker()
  exported = entries
    .flatMap((entry) => checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(entry)!)!))
    .map((symbol) => (symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol))
}, 120_000)

function findType(name: string): ts.Type {
  const symbol = exported.find((candidate) => candidate.name === name)
  if (!symbol) throw new Error(`No subpath exports ${name}.`)

  return checker.getDeclaredTypeOfSymbol(symbol)
}

function listProperties(typeName: string): readonly string[] {
  return checker.getPropertiesOfType(findType(typeName)).map(({ name }) => name)
}

/** Lists the string literals that a property can have. */
function listValues(typeName: string, property: string): readonly string[] {
  const symbol = findType(typeName).getProperty(property)
  if (!symbol) return []

  const type = checker.getTypeOfSymbol(symbol)
  return (type.isUnion() ? type.types : [type]).flatMap((member) => (member.isStringLiteral() ? member.value : []))
}

/** Returns the code spans in the first cell of each row, for the tables of a page whose first column has this title. */
function readRows(page: string, column: string, heading?: string): readonly (readonly string[])[] {
  const sections = textOf(`docs/${page}`).split(/^#+ /m)
  const tables = sections
    .filter((section) => heading === undefined || section.startsWith(`${heading}\n`))
    .flatMap((section) => section.split('\n\n'))
    .filter((paragraph) => paragraph.startsWith(`| ${column}`))
  expect(tables, `tables of ${column} in ${page}`).not.toEqual([])

  const firstCells = tables.flatMap((table) => table.trim().split('\n').slice(2)).map((row) => row.split('|')[1]!)
  return firstCells.map((cell) => [...cell.matchAll(/`([^`]+)`/g)].map(([, name]) => name!))
}

test.each([
  ['BillingClientOptions', 'reference/options.md', 'Client options'],
  ['WriteOptions', 'reference/options.md', 'Call options'],
  ['RetryOptions', 'reference/options.md', 'Retry options'],
])('every option of %s has a row in %s', (type, page, heading) => {
  expect(readRows(page, 'option', heading).flat().toSorted()).toEqual(listProperties(type).toSorted())
})

test.each(['ResumeOptions', 'StandardOptions', 'ApiDialectOptions', 'ApiWrite'])(
  'every option of %s has a doc comment',
  (type) => {
    const options = checker.getPropertiesOfType(findType(type))
    expect(options.filter((one) => one.getDocumentationComment(checker).length === 0).map(({ name }) => name)).toEqual(
      [],
    )
  },
)

test('every error class of every subpath has a row with its code', () => {
  const errors = exported
    .filter(({ flags, name }) => flags & ts.SymbolFlags.Class && listProperties(name).includes('stack'))
    // The abstract base class has a section instead of a row.
    .filter(({ name }) => name !== 'BillingError')
    .map(({ name }) => [name, listValues(name, 'code')[0]])

  expect(Object.fromEntries(readRows('troubleshooting.md', 'class'))).toEqual(Object.fromEntries(errors))
})

test('every error code in the source, including the command line, has a row', () => {
  const codesOfNode = ['ERR_MODULE_NOT_FOUND', 'ERR_OUT_OF_RANGE', 'ERR_SSL_SSL', 'ERR_SSL_WRONG_VERSION_NUMBER']
  const known = new Set(
    [...readRows('troubleshooting.md', 'class'), ...readRows('troubleshooting.md', '`code`'), codesOfNode].flat(),
  )
  const source = globSync('src/**/*.ts', { cwd: repositoryRoot }).map(textOf).join('\n')
  const codes = source.match(/(?<=')ERR_[A-Z_]+(?=')/g) ?? []

  expect(codes).toContain('ERR_USAGE')
  expect(codes.filter((code) => !known.has(code))).toEqual([])
})

test.each([
  ['src/core/events.ts', 'BillingEvent'],
  ['src/addons/stripe/events.ts', 'Step'],
  ['src/core/model/decisions/judgement.ts', 'EvidenceRefusal'],
])('every member of the union in %s has a doc comment', (path, name) => {
  const union = new RegExp(`type ${name} =(\n.*?)\n\n`, 's').exec(textOf(path))?.[1] ?? ''
  const members = union.match(/\n {2}\| /g) ?? []

  expect(members.length).toBeGreaterThan(1)
  expect(union.match(/\*\/\n {2}\| /g)).toHaveLength(members.length)
})
