/**
 * Which room may know which: reads every import in src and names the arrows that point the wrong way. The rooms and
 * what they are for stand in CONTRIBUTING; a new kind of arrow is first a decision there, then a line here.
 */
import { execFileSync } from 'node:child_process'
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { join, posix } from 'node:path'
import ts from 'typescript'
import { expect, test } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'

interface Arrow {
  /** Relative to src, such as `core/delivery/open.ts`. */
  from: string
  /** The same for a file of ours; else the package, the subpath import or the `node:` module. */
  to: string
  typesOnly: boolean
}

/** Packages and who alone may import them. A driver that leaks into a second file cannot be replaced any more. */
const packageOwners: Record<string, string> = {
  ky: 'core/receiver/receiver.ts',
  'p-retry': 'core/delivery/delivery.ts',
  'idb-keyval': 'core/journal/indexeddb/',
  uuid: 'core/model/key.ts desk/opentelemetry.ts backend/postgres/statements.ts',
  'node:sqlite': 'core/journal/sqlite/',
  // The library's pool is the user's own, and its type is what is needed of it; a command has nobody to give it one.
  pg: 'cli/postgres.ts',
  msw: 'testing/msw.ts',
  undici: 'usage/undici.ts',
  react: 'page/react.ts',
  '@opentelemetry/api': 'desk/opentelemetry.ts',
  commander: 'cli/program.ts cli/completion.ts',
  'cli-progress': 'cli/progress.ts',
  'csv-stringify': 'cli/export.ts',
  'string-width': 'cli/table.ts',
  '#default-store': 'core/client/options.ts',
  '#late-body': 'core/runtime.ts',
  billonce: 'cli/ testing/',
}

/** No browser reaches these, so they may import Node. */
const IN_NODE = 'cli/ testing/server.ts usage/undici.ts core/journal/sqlite/ core/journal/default-node.ts'

/** The part of the core that a house may not enter: the delivery, and the drivers of journals. */
const INSIDES = 'core/delivery/ core/journal/sqlite/ core/journal/indexeddb/'
const HOUSES = 'backend/ usage/ page/ desk/'

/** Whether a path begins with one of the places, which are separated by blanks. */
function isIn(path: string, places = ''): boolean {
  return places.split(' ').some((place) => place !== '' && path.startsWith(place))
}

/** The arrows from these places to files of ours, as far as they are wrong. */
function wrongFrom(places: string, isRight: (to: string, from: string) => boolean): string[] {
  const all = arrows.filter(({ from, to }) => isIn(from, places) && isOurs(to))
  expect(all.length).toBeGreaterThan(10)
  return all.filter(({ from, to }) => !isRight(to, from)).map(({ from, to }) => `${from} → ${to}`)
}

const arrows = readArrows()
const isSameHouse = (to: string, from: string): boolean => to.split('/')[0] === from.split('/')[0]

test('the core knows no house', () => {
  expect(wrongFrom('core/ index.ts extend.ts', (to) => isIn(to, 'core/'))).toEqual([])
})

test('a house enters by client, journal or receiver, and a page also by the lists of the desk', () => {
  const isRight = (to: string, from: string): boolean =>
    isIn(to, 'core/') ? !isIn(to, INSIDES) : isSameHouse(to, from) || (isIn(from, 'page/') && to === 'desk/desk.ts')
  expect(wrongFrom(HOUSES, isRight)).toEqual([])
})

test('command line and test kit use the package by its names', () => {
  expect(wrongFrom('cli/ testing/', isSameHouse)).toEqual([])
})

test('the journal cannot send, the receiver cannot write, and the model can do neither', () => {
  const words = 'core/model/ core/errors.ts'
  expect(wrongFrom('core/model/', (to) => isIn(to, words))).toEqual([])
  for (const room of ['core/journal/', 'core/receiver/'])
    expect(wrongFrom(room, (to) => isIn(to, `${room} ${words} core/events.ts core/runtime.ts`))).toEqual([])
})

test('every file has a room, and every package its owner', () => {
  expect(sources().filter((path) => !isIn(path, `core/ ${HOUSES} cli/ testing/`))).toEqual(['extend.ts', 'index.ts'])
  const isOwned = ({ from, to, typesOnly }: Arrow): boolean => {
    const owners = packageOwners[packageOf(to)]
    return owners === undefined ? to.startsWith('node:') && (typesOnly || isIn(from, IN_NODE)) : isIn(from, owners)
  }
  expect(arrows.filter((arrow) => !isOurs(arrow.to) && !isOwned(arrow))).toEqual([])
})

// A word that is explained by a word that it explains: then neither can be read first, types or not.
test('model is read in one direction', () => {
  const inModel = arrows.filter(({ from, to }) => isIn(from, 'core/model/') && isIn(to, 'core/model/'))
  const next = (path: string): string[] => inModel.filter(({ from }) => from === path).map(({ to }) => to)
  const circles = new Set<string>()
  const walk = (path: readonly string[]): void => {
    for (const to of next(path[path.length - 1] ?? '')) {
      if (to === path[0]) circles.add([...path, to].join(' → '))
      else if (!path.includes(to)) walk([...path, to])
    }
  }
  for (const from of new Set(inModel.map((arrow) => arrow.from))) walk([from])
  expect([...circles]).toEqual([])
})

// A newcomer reads these files, and they have to be all.
test('the drawing in CONTRIBUTING names every file that a charge passes, and those are at most 20', () => {
  const passed = execFileSync(
    process.execPath,
    ['--conditions=source', '--input-type=module', '-e', FILES_OF_A_CHARGE],
    {
      cwd: repositoryRoot,
      encoding: 'utf8',
    },
  ).split(/\s+/)
  const text = readFileSync(join(repositoryRoot, 'CONTRIBUTING.md'), 'utf8')
  const [, drawing = ''] = /```text\n([^`]*)```/.exec(text) ?? []
  const named = new Set(drawing.match(/[\w/-]+\.ts/g)?.map((path) => `core/${path}`))
  expect([...named].toSorted()).toEqual(passed.filter((path) => path !== '' && !path.startsWith('core/journal/')))
  expect(named.size).toBeLessThanOrEqual(20)
})

/** Prints each file of which a function ran during one charge, whose first request is lost. */
const FILES_OF_A_CHARGE = `
  import { Session } from 'node:inspector/promises'
  import { createBillingClient, forgetfulJournal } from 'billonce'
  const session = new Session()
  session.connect()
  let isLost = false
  const billing = createBillingClient({
    baseUrl: 'https://billing.test',
    scope: 'org_42',
    journal: forgetfulJournal(),
    retry: { baseDelayMs: 1 },
    fetch: async (url, { body }) => {
      if (!isLost) throw (isLost = true, new TypeError('fetch failed'))
      return Response.json({ id: 'ch_1', ...JSON.parse(body) }, { status: 201 })
    },
  })
  await session.post('Profiler.enable')
  await session.post('Profiler.startPreciseCoverage', { callCount: true, detailed: false })
  const { status, attempts } = await billing.charge({ amount: 450, currency: 'eur' }, { operationId: 'order-1' })
  const { result } = await session.post('Profiler.takePreciseCoverage')
  if (status !== 'succeeded' || attempts !== 2) throw new Error(status + ' after ' + attempts)
  const hasRun = ({ functionName, ranges }) => functionName !== '' && ranges[0].count > 0
  const files = result.filter(({ url, functions }) => url.includes('/src/') && functions.some(hasRun))
  console.log(files.map(({ url }) => url.replace(/.*\\/src\\//, '')).sort().join(' '))
`

test('the front door only exports', () => {
  if (!sources().includes('index.ts')) return
  const other = parse('index.ts')
    .statements.filter((statement) => !ts.isExportDeclaration(statement))
    .map((statement) => statement.getText())
  expect(other).toEqual([])
})

// A clock or a random source inside a rule is a rule that no test can repeat. The engine has its world from runtime.ts.
test('what decides does not look at the outside world', () => {
  const worldly =
    /^(Date\.now|Math\.random|performance|fetch|setTimeout|setInterval|navigator|document|window|process|localStorage|indexedDB|crypto)$/
  const seen: string[] = []
  const rooms =
    'core/model/ core/delivery/ core/receiver/ core/late-body desk/prune.ts desk/health.ts desk/next-revision.ts usage/buildbase.ts usage/standard-batches.ts backend/stripe/usage.ts backend/stripe/form.ts'
  for (const path of sources().filter((file) => isIn(file, rooms) && file !== 'core/receiver/probe.ts')) {
    const file = parse(path)
    const visit = (node: ts.Node): void => {
      const name =
        ts.isPropertyAccessExpression(node) && ts.isIdentifier(node.expression)
          ? [`${node.expression.text}.${node.name.text}`, node.expression.text].find((text) => worldly.test(text))
          : ts.isCallExpression(node) && ts.isIdentifier(node.expression) && worldly.test(node.expression.text)
            ? node.expression.text
            : ts.isNewExpression(node) && node.expression.getText() === 'Date' && !node.arguments?.length
              ? 'new Date()'
              : undefined
      if (name !== undefined) {
        seen.push(`${path}:${file.getLineAndCharacterOfPosition(node.getStart()).line + 1} ${name}`)
      }
      ts.forEachChild(node, visit)
    }
    visit(file)
  }
  expect(seen).toEqual([])
})

function packageOf(to: string): string {
  return to
    .split('/')
    .slice(0, to.startsWith('@') ? 2 : 1)
    .join('/')
}

function isOurs(to: string): boolean {
  return to.endsWith('.ts')
}

function sources(): string[] {
  const folder = join(repositoryRoot, 'src')
  if (!existsSync(folder)) return []
  return readdirSync(folder, { recursive: true })
    .map((path) => String(path).replaceAll('\\', '/'))
    .filter((path) => path.endsWith('.ts'))
}

function parse(path: string): ts.SourceFile {
  return ts.createSourceFile(
    path,
    readFileSync(join(repositoryRoot, 'src', path), 'utf8'),
    ts.ScriptTarget.Latest,
    true,
  )
}

function readArrows(): Arrow[] {
  return sources().flatMap((from) => {
    const found: Arrow[] = []
    const add = (specifier: ts.Node | undefined, typesOnly: boolean): void => {
      if (specifier === undefined || !ts.isStringLiteralLike(specifier)) return
      const { text } = specifier
      const to = text.startsWith('.') ? posix.join(posix.dirname(from), text) : text
      found.push({ from, to, typesOnly })
    }
    const visit = (node: ts.Node): void => {
      if (ts.isImportDeclaration(node)) add(node.moduleSpecifier, isTypesOnly(node.importClause))
      else if (ts.isExportDeclaration(node)) add(node.moduleSpecifier, node.isTypeOnly || allTypes(node.exportClause))
      else if (ts.isImportTypeNode(node))
        add(ts.isLiteralTypeNode(node.argument) ? node.argument.literal : undefined, true)
      else if (ts.isCallExpression(node) && node.expression.kind === ts.SyntaxKind.ImportKeyword) {
        add(node.arguments[0], false)
      }
      ts.forEachChild(node, visit)
    }
    visit(parse(from))
    return found
  })
}

function isTypesOnly(clause: ts.ImportClause | undefined): boolean {
  if (clause === undefined) return false
  if (clause.isTypeOnly) return true
  return clause.name === undefined && allTypes(clause.namedBindings)
}

function allTypes(names: ts.NamedImportBindings | ts.NamedExportBindings | undefined): boolean {
  if (names === undefined || !(ts.isNamedImports(names) || ts.isNamedExports(names))) return false
  return names.elements.length > 0 && names.elements.every((element) => element.isTypeOnly)
}
