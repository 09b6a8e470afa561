/**
 * Compares each export of a release with today's.
 *
 * A user's program names our types, and gets today's meaning of each name. So in a release's declaration of one export,
 * every other export stands for today's. That also blames a change on one export, not on all that mention it.
 */
import { execFileSync } from 'node:child_process'
import { mkdirSync, readFileSync, readdirSync, writeFileSync } from 'node:fs'
import { join, relative } from 'node:path'
import ts from 'typescript'
import { removeTree } from '../support/files.ts'

/** How a program uses an export. */
export type Use = 'argument' | 'result' | 'typeof' | 'import'

export interface Comparison {
  readonly name: string
  readonly use: Use
}

/** The exports that may grow. The manual tells users which they are. */
export interface Growth {
  /** Objects that only billonce builds. They may gain members. A mock of their old members must still fit. */
  readonly objects: readonly string[]
  /** Methods of such objects that can now return more, so an old mock of them no longer fits. */
  readonly methods: Readonly<Record<string, readonly string[]>>
  /** Unions that may gain members, each with the field that tells its members apart, or `''` for strings. */
  readonly unions: Readonly<Record<string, string>>
  /** Fields that have gained values, because the old type would now be wrong. The changelog lists each. */
  readonly fields: Readonly<Record<string, readonly string[]>>
}

const HELPERS = `
type Assignable<From extends To, To> = From
type OmitFromEach<T, Key extends PropertyKey> = T extends unknown ? Omit<T, Key> : never
type PublicPart<T> = { [Key in keyof T]: T[Key] }
`

type ExportTarget = string | { readonly types?: string; readonly default: ExportTarget }

/** Without a `types` condition, the declarations are beside the ES file. */
function findDeclarations(target: ExportTarget): string {
  if (typeof target === 'string') return target.replace(/\.js$/, '.d.ts')
  return target.types ?? findDeclarations(target.default)
}

/** Unpacks a release into `folder`, and appends the comparisons to its files. Returns them by `file(line`. */
export function writeComparisons(archive: string, folder: string, growth: Growth): Map<string, Comparison> {
  mkdirSync(folder)
  execFileSync('tar', ['-xzf', archive, '-C', folder])
  const { exports } = JSON.parse(readFileSync(join(folder, 'package.json'), 'utf8')) as {
    exports: Record<string, ExportTarget>
  }
  // Without its package.json, the release resolves `billonce` to the package around it.
  removeTree(join(folder, 'package.json'))
  const paths = readdirSync(folder, { recursive: true, encoding: 'utf8' })
    .filter((path) => path.endsWith('.d.ts'))
    .map((path) => join(folder, path))
  const options = { noLib: true, noResolve: true, types: [], module: ts.ModuleKind.Preserve }
  const host = { ...ts.createCompilerHost(options), jsDocParsingMode: ts.JSDocParsingMode.ParseNone }
  const program = ts.createProgram(paths, options, host)
  const checker = program.getTypeChecker()

  const exported = new Map<ts.Symbol, { module: string; name: string }[]>()
  for (const [subpath, target] of Object.entries(exports)) {
    if (subpath === './package.json') continue
    const types = findDeclarations(target)
    const module = checker.getSymbolAtLocation(program.getSourceFile(join(folder, types))!)!
    for (const alias of checker.getExportsOfModule(module)) {
      const symbol = alias.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(alias) : alias
      if (symbol.declarations === undefined) throw new Error(`${subpath} of ${archive} does not declare ${alias.name}.`)
      exported.set(symbol, [
        ...(exported.get(symbol) ?? []),
        { module: subpath.replace('.', 'billonce'), name: alias.name },
      ])
    }
  }

  const comparisons = new Map<string, Comparison>()
  for (const file of program.getSourceFiles()) {
    const own = [...exported].filter(([symbol]) => symbol.declarations![0]!.getSourceFile() === file)
    const starts = own.flatMap(([symbol]) =>
      symbol.declarations!.map((one) => ts.getNameOfDeclaration(one)!.getStart(file)),
    )
    let text = file.text
    for (const start of starts.toSorted((one, other) => other - one))
      text = `${text.slice(0, start)}Released${text.slice(start)}`
    const lines = `${text}${HELPERS}export {}`.split('\n')
    // skipLibCheck would skip a .d.ts file.
    const path = file.fileName.replace(/\.d\.ts$/, '.ts')
    for (const [symbol, names] of own) {
      for (const [index, { module, name }] of names.entries()) {
        const today = index === 0 ? symbol.name : `${symbol.name}${index}`
        const uses: [Use, string][] = [
          ['import', `import { ${name} as ${today} } from '${module}'; export { ${today} }`],
          ...compare(symbol, today, growth),
        ]
        for (const [use, code] of uses) {
          lines.push(use === 'import' ? code : `{ ${code} }`)
          comparisons.set(`${relative(join(folder, '..'), path)}(${lines.length}`, { name, use })
        }
      }
    }
    removeTree(file.fileName)
    writeFileSync(path, lines.join('\n'))
  }
  return comparisons
}

function compare({ name, declarations = [] }: ts.Symbol, today: string, growth: Growth): [Use, string][] {
  const released = `Released${name}`
  const declaration = declarations.at(-1)!
  const assign = (from: string, to: string): string => `type _ = Assignable<${from}, ${to}>`
  if (ts.isInterfaceDeclaration(declaration) || ts.isTypeAliasDeclaration(declaration)) {
    // Each copy of a branded string has a brand of its own.
    if (declaration.getText().includes('Brand]')) return [['result', assign(today, 'string')]]
    const required = (declaration.typeParameters ?? []).filter((parameter) => parameter.default === undefined)
    const list = required.map((parameter) => parameter.constraint?.getText() ?? '{ example: 1 }').join(', ')
    const [then, now] = list === '' ? [released, today] : [`${released}<${list}>`, `${today}<${list}>`]
    const tag = growth.unions[name]
    const known = tag ? `{ ${tag}: ${then}['${tag}'] }` : then
    const [methods, fields] = [growth.methods, growth.fields].map((all) =>
      all[name]?.map((one) => `'${one}'`).join(' | '),
    )
    const mocked = `Pick<${now}, Exclude<keyof ${then}, ${methods ?? 'never'}>>`
    return [
      ['argument', assign(then, growth.objects.includes(name) ? mocked : now)],
      [
        'result',
        assign(
          tag === undefined ? now : `Extract<${now}, ${known}>`,
          fields ? `OmitFromEach<${then}, ${fields}>` : then,
        ),
      ],
    ]
  }
  if (ts.isClassDeclaration(declaration)) {
    return [
      ['argument', assign(`ConstructorParameters<typeof ${released}>`, `ConstructorParameters<typeof ${today}>`)],
      ['result', assign(`PublicPart<${today}>`, `PublicPart<${released}>`)],
    ]
  }
  const uses: [Use, string][] = [
    ['result', assign(`typeof ${today}`, `typeof ${released}`)],
    ['typeof', assign(`typeof ${released}`, `typeof ${today}`)],
  ]
  if (!ts.isFunctionDeclaration(declaration)) return uses
  uses.push(
    ['argument', assign(`Parameters<typeof ${released}>`, `Parameters<typeof ${today}>`)],
    ['result', assign(`ReturnType<typeof ${today}>`, `ReturnType<typeof ${released}>`)],
  )
  // A wrapper can leave its parameters untyped only if the function has no overloads.
  if (declarations.length === 1) {
    const args = declaration.parameters.map((one, index) => `${one.dotDotDotToken ? '...' : ''}a${index}`).join(', ')
    uses.push(['typeof', `const _: typeof ${today} = (${args}) => ${today}(${args})`])
  }
  return uses
}
