/**
 * Type-checks the installed package: every subpath has types, also in projects with old settings, and editors show the
 * doc comments.
 */
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import ts from 'typescript'
import { afterAll, beforeAll, expect, test, vi } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'
import { mistakesIn } from '../support/compile.ts'
import { removeTree } from '../support/files.ts'
import { installPackage } from '../support/installed-package.ts'

vi.setConfig({ testTimeout: 120_000, hookTimeout: 120_000 })

const folder = mkdtempSync(join(tmpdir(), 'billonce-types-'))
let subpaths: readonly string[]

beforeAll(() => {
  const manifest = readFileSync(join(installPackage(folder), 'package.json'), 'utf8')
  const { exports, peerDependencies } = JSON.parse(manifest) as { exports: object; peerDependencies: object }
  subpaths = Object.keys(exports).filter((name) => name !== './package.json')
  // Peer dependencies and types, which the application provides.
  for (const name of [...Object.keys(peerDependencies), '@types']) {
    mkdirSync(dirname(join(folder, 'node_modules', name)), { recursive: true })
    symlinkSync(join(repositoryRoot, 'node_modules', name), join(folder, 'node_modules', name))
  }
})
afterAll(() => removeTree(folder))

const PAY = `
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
const billing = createBillingClient({ baseUrl: '/', scope: 's', journal: sqliteJournal({ path: 'x' }) })
export const paid: Promise<'succeeded' | undefined> = billing
  .charge({ amount: 5000, currency: 'usd' }, { operationId: 'order-991' })
  .then((outcome) => (outcome.status === 'succeeded' ? outcome.status : undefined))
void billing.recordUsage({ meter: 'exports', quantity: 3 }, { operationId: 'job-7', background: true })
void billing.consumeCredits({ amount: 4, account: 'cus_1' }, { operationId: 'img-55' })
`

function hostOf(path: string, code: string, options: ts.CompilerOptions): ts.CompilerHost {
  const host = ts.createCompilerHost(options)
  return {
    ...host,
    fileExists: (name) => name === path || host.fileExists(name),
    readFile: (name) => (name === path ? code : host.readFile(name)),
    getSourceFile: (name, how) =>
      name === path ? ts.createSourceFile(name, code, how) : host.getSourceFile(name, how),
  }
}

const COMMON: ts.CompilerOptions = {
  strict: true,
  noEmit: true,
  skipLibCheck: false,
  target: ts.ScriptTarget.ES2022,
  types: ['node'],
}

const importsOf = (names: readonly string[]): string =>
  names.map((name, index) => `export * as all${index} from '${name.replace('.', 'billonce')}'`).join('\n')

/** Third-party packages have their own type errors under some settings. */
const isOurs = (mistake: string): boolean => !/^[^(:]*node_modules\/(?!billonce\/)/.test(mistake)

function compiled(file: string, code: string, more: object): string[] {
  return mistakesIn(folder, { [file]: code }, { compilerOptions: { ...COMMON, target: 'es2022', ...more } }).filter(
    isOurs,
  )
}

test.each([
  ['CommonJS as Node has it now', 'app.cts', 'nodenext'],
  ['CommonJS under node16', 'app.cts', 'node16'],
  ['ES modules under node16', 'app.mts', 'node16'],
])('%s resolves the types of every subpath without errors', (_name, file, module) => {
  expect(compiled(file, importsOf(subpaths) + PAY, { module })).toEqual([])
})

// The native compiler no longer supports this resolution.
test('CommonJS with node10 resolution resolves the types of every subpath without errors', { tags: 'long' }, () => {
  const path = join(folder, 'app.ts')
  const old = { module: ts.ModuleKind.CommonJS, moduleResolution: ts.ModuleResolutionKind.Node10 }
  const options = { ...COMMON, ...old, ignoreDeprecations: '6.0' }
  const program = ts.createProgram([path], options, hostOf(path, importsOf(subpaths) + PAY, options))
  const mistakes = ts
    .getPreEmitDiagnostics(program)
    .map((one) => `${one.file?.fileName}: ${ts.flattenDiagnosticMessageText(one.messageText, '\n')}`)

  expect(mistakes.filter(isOurs)).toEqual([])
})

test('the types avoid the generic `Uint8Array`, which TypeScript before 5.7 lacks', () => {
  const dist = join(folder, 'node_modules/billonce/dist')
  const types = readdirSync(dist, { recursive: true, encoding: 'utf8' }).filter((name) => name.endsWith('.d.ts'))
  expect(types).toContain('index.d.ts')
  expect(types.filter((name) => readFileSync(join(dist, name), 'utf8').includes('Uint8Array<'))).toEqual([])
})

/** Subpaths that are Node-only, or whose peer dependency needs Node's types. */
const OF_NODE = ['./ai', './stores/sqlite', './testing/server', './testing/msw', './undici']

test('subpaths for other runtimes compile without @types/node', () => {
  const code = importsOf(subpaths.filter((name) => !OF_NODE.includes(name)))
  expect(compiled('page.mts', code, { types: [], module: 'esnext', moduleResolution: 'bundler' })).toEqual([])
})

test('every exported name is in the report', async () => {
  const path = join(folder, 'app.mts')
  const options = { ...COMMON, module: ts.ModuleKind.NodeNext }
  const program = ts.createProgram([path], options, hostOf(path, importsOf(subpaths), options))
  const checker = program.getTypeChecker()
  const file = program.getSourceFile(path)
  const all = checker.getExportsOfModule(checker.getSymbolAtLocation(file ?? expect.fail()) ?? expect.fail())
  const report = all.map((one, index) => {
    const names = checker
      .getExportsOfModule(checker.getAliasedSymbol(one))
      .map((symbol) => printExport(checker, symbol))
    return `# ${subpaths[index]?.replace('.', 'billonce')}\n\n${names.toSorted().join('\n')}\n`
  })

  // After an intended change: `./dev test --node test/package/types.test.ts -u`
  await expect(report.join('\n')).toMatchFileSnapshot('api.txt')
})

/**
 * Formats an export for the report: a function or value with its type, an alias with its definition, or an object type
 * with its fields.
 */
function printExport(checker: ts.TypeChecker, exported: ts.Symbol): string {
  const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported
  const printType = (type: ts.Type, flags = ts.TypeFormatFlags.None): string =>
    checker
      .typeToString(type, undefined, ts.TypeFormatFlags.NoTruncation | flags)
      .replaceAll(/import\("[^"]*"\)\./g, '')

  if (symbol.flags & (ts.SymbolFlags.Function | ts.SymbolFlags.Variable))
    return `${exported.name}: ${printType(checker.getTypeOfSymbol(symbol))}`

  const type = checker.getDeclaredTypeOfSymbol(symbol)
  if (type.isUnion()) {
    // Sorted, because the checker orders members by when it first saw them, which an unrelated change can alter.
    const members = type.types.map((member) => `  | ${printType(member)}`).toSorted()
    return [`type ${exported.name} =`, ...members].join('\n')
  }

  // Without `InTypeAlias`, the checker prints the alias's own name.
  if (!type.isClassOrInterface()) return `type ${exported.name} = ${printType(type, ts.TypeFormatFlags.InTypeAlias)}`

  const fields = checker
    .getPropertiesOfType(type)
    .filter((field) => !field.name.startsWith('__@'))
    .map((field) => `  ${field.name}: ${printType(checker.getTypeOfSymbol(field))}`)
  return [`${type.isClass() ? 'class' : 'interface'} ${exported.name}`, ...fields].join('\n')
}

test('editors show a method’s doc comment on hover', { tags: 'long' }, () => {
  const path = join(folder, 'app.mts')
  const options = { ...COMMON, module: ts.ModuleKind.NodeNext }
  const host = hostOf(path, PAY, options)
  const service = ts.createLanguageService({
    getCompilationSettings: () => options,
    getCurrentDirectory: () => folder,
    getDefaultLibFileName: (given) => ts.getDefaultLibFilePath(given),
    getScriptFileNames: () => [path],
    getScriptSnapshot(name) {
      const text = host.readFile(name)
      return text === undefined ? undefined : ts.ScriptSnapshot.fromString(text)
    },
    getScriptVersion: () => '1',
    fileExists: (name) => host.fileExists(name),
    readFile: (name) => host.readFile(name),
  })
  const saidOf = (call: string): string =>
    ts.displayPartsToString(service.getQuickInfoAtPosition(path, PAY.indexOf(`.${call}(`) + 1)?.documentation)

  expect(saidOf('charge')).toContain('Charges a customer.')
  // `background: true` selects another overload.
  expect(saidOf('recordUsage')).toContain('Reports metered usage.')
  expect(saidOf('consumeCredits')).toContain('Spends prepaid credits.')
})
