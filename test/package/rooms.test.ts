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
  ky: 'core/delivery/following.ts',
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
  commander: 'cli/program.ts',
  'cli-progress': 'cli/progress.ts',
  'csv-stringify': 'cli/export.ts',
  'string-width': 'cli/table.ts',
  '#default-store': 'core/client/options.ts',
  '#late-body': 'core/runtime.ts',
  billonce: 'cli/ testing/',
}

/** No browser reaches these, so they may import Node. */
const IN_NODE = 'cli/ testing/server.ts usage/undici.ts core/journal/sqlite/ core/journal/default-node.ts'

const WORDS = 'core/model/ core/errors.ts'
const CONTRACTS = 'core/journal/store.ts core/receiver/dialect.ts'
const OF_JOURNALS = `${WORDS} core/journal/store.ts core/journal/codec.ts core/journal/owner.ts`
const OF_DIALECTS = `${WORDS} core/receiver/dialect.ts core/receiver/standard.ts`
const FLOW = `${WORDS} core/delivery/ core/events.ts core/runtime.ts`
const CALL = `${FLOW} core/client/api.ts core/client/options.ts`

/** Files, what they may import, and of what they may import the types too. The first row that fits a file holds. */
const ROOMS: readonly (readonly [files: string, imports: string, types?: string])[] = [
  ['core/errors.ts', '', 'core/model/'],
  ['core/events.ts', WORDS, 'core/'],
  ['core/model/', WORDS],
  ['core/receiver/probe.ts', 'core/errors.ts'],
  ['core/receiver/ usage/buildbase.ts usage/standard-batches.ts backend/stripe/form.ts', OF_DIALECTS],
  ['core/journal/default-', `${WORDS} core/journal/`],
  ['core/journal/indexeddb/', `${OF_JOURNALS} core/journal/indexeddb/`],
  ['core/journal/sqlite/', `${OF_JOURNALS} core/journal/sqlite/`],
  ['core/journal/', OF_JOURNALS],
  ['core/delivery/ core/runtime.ts core/late-body', FLOW, CONTRACTS],
  ['core/client/api.ts', '', 'core/'],
  ['core/client/', `${CALL} ${CONTRACTS} core/receiver/standard.ts`, 'core/'],
  ['backend/postgres/outbox.ts', `${CALL} backend/postgres/journal.ts`],
  ['backend/postgres/', `${OF_JOURNALS} backend/postgres/`],
  ['backend/stripe/usage.ts', `${OF_DIALECTS} backend/stripe/form.ts`],
  ['backend/stripe/', `${FLOW} core/client/ backend/stripe/ backend/node.ts backend/signature.ts`, 'core/ backend/'],
  // The inbox shares the pool of the journal, not its entries, and needs no client.
  [
    'backend/inbox/',
    `${WORDS} core/runtime.ts backend/inbox/ backend/node.ts backend/signature.ts backend/postgres/pool.ts backend/postgres/schema.ts`,
  ],
  ['backend/', WORDS],
  ['usage/meter.ts', CALL],
  ['usage/batch.ts', `${OF_DIALECTS} core/client/options.ts core/runtime.ts usage/standard-batches.ts`],
  ['usage/undici.ts desk/opentelemetry.ts page/service-worker.ts', 'core/errors.ts', 'core/'],
  ['desk/', `${CALL} desk/`, 'core/'],
  ['page/', 'page/ core/errors.ts desk/desk.ts', 'core/'],
  // Text of people has one reader. The bundle of the command line takes a copy.
  ['cli/', 'cli/ core/journal/sqlite/place.ts core/model/text.ts'],
  ['testing/', 'testing/'],
  ['extend.ts', 'core/journal/codec.ts', 'core/'],
  ['index.ts', `${WORDS} core/client/ core/events.ts core/receiver/ core/journal/memory.ts`, 'core/'],
]

/** Whether a path begins with one of the places, which are separated by blanks. */
function isIn(path: string, places = ''): boolean {
  return places.split(' ').some((place) => place !== '' && path.startsWith(place))
}

/** What is wrong with the arrow, or `undefined`. */
function fault({ from, to, typesOnly }: Arrow): string | undefined {
  if (isOurs(to)) {
    const [files, imports, types] = ROOMS.find(([room]) => isIn(from, room)) ?? ['a file without a room', '']
    return isIn(to, imports) || (typesOnly && isIn(to, types)) ? undefined : `${files} may import: ${imports}`
  }
  const owners = packageOwners[packageOf(to)]
  if (owners !== undefined) return isIn(from, owners) ? undefined : `only ${owners} may import it`
  if (!to.startsWith('node:')) return 'this package is nobody’s; say in packageOwners whose it is'
  return typesOnly || isIn(from, IN_NODE) ? undefined : 'nothing that a browser reaches may import Node'
}

test('no import points the wrong way', () => {
  const wrong = arrows()
    .map((arrow) => ({ ...arrow, why: fault(arrow) }))
    .filter(({ why }) => why !== undefined)
    .map(({ from, to, typesOnly, why }) => `${from} → ${to}${typesOnly ? ' (types)' : ''}: ${why}`)
  expect(wrong).toEqual([])
})

// A word that is explained by a word that it explains: then neither can be read first, types or not.
test('model is read in one direction', () => {
  const inModel = arrows().filter(({ from, to }) => isIn(from, 'core/model/') && isIn(to, 'core/model/'))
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

// The table above is code, and code can be wrong: a few arrows whose answer is known.
test.each<[from: string, to: string, typesOnly: boolean, allowed: boolean]>([
  ['core/delivery/following.ts', 'ky', false, true],
  ['core/delivery/open.ts', 'ky', false, false],
  ['core/delivery/delivery.ts', 'p-retry', false, true],
  ['core/delivery/pass.ts', 'p-retry', true, false],
  ['core/delivery/open.ts', 'core/journal/store.ts', true, true],
  ['core/delivery/open.ts', 'core/journal/store.ts', false, false],
  ['core/delivery/open.ts', 'core/receiver/standard.ts', true, false],
  ['core/model/entry.ts', 'core/delivery/open.ts', true, false],
  ['usage/standard-batches.ts', 'core/receiver/standard.ts', false, true],
  ['usage/batch.ts', 'core/receiver/dialect.ts', true, true],
  ['usage/batch.ts', 'core/delivery/following.ts', true, false],
  ['usage/batch.ts', 'core/client/api.ts', true, false],
  ['backend/inbox/database.ts', 'backend/postgres/pool.ts', false, true],
  ['backend/inbox/inbox.ts', 'core/client/client.ts', false, false],
  ['core/journal/indexeddb/journal.ts', 'idb-keyval', false, true],
  ['core/journal/memory.ts', 'core/journal/sqlite/journal.ts', true, false],
  ['core/journal/sqlite/thread.ts', 'core/journal/sqlite/journal.ts', false, true],
  ['backend/postgres/journal.ts', 'core/journal/owner.ts', false, true],
  ['backend/postgres/work.ts', 'core/journal/sqlite/journal.ts', true, false],
  ['backend/postgres/journal.ts', 'pg', true, false],
  ['core/journal/sqlite/thread.ts', 'node:sqlite', false, true],
  ['core/client/client.ts', 'node:fs', false, false],
  ['desk/opentelemetry.ts', '@opentelemetry/api', false, true],
  ['core/delivery/delivery.ts', '@opentelemetry/api', true, false],
  ['desk/opentelemetry.ts', 'core/client/api.ts', true, true],
  ['desk/opentelemetry.ts', 'core/delivery/delivery.ts', false, false],
  ['core/delivery/following.ts', '#default-fetch', false, false],
  ['core/runtime.ts', '#late-body', false, true],
  ['core/delivery/following.ts', '#late-body', false, false],
  ['page/service-worker.ts', 'core/client/api.ts', true, true],
  ['page/service-worker.ts', 'core/client/client.ts', false, false],
  ['page/react.ts', 'react', false, true],
  ['page/known.ts', 'react', false, false],
  ['page/known.ts', 'core/client/api.ts', true, true],
  ['page/react.ts', 'core/delivery/delivery.ts', false, false],
  ['core/client/client.ts', 'page/known.ts', false, false],
  ['testing/receiver.ts', 'core/model/key.ts', true, false],
  ['testing/journal-first.ts', 'billonce', false, true],
  ['cli/journal.ts', 'core/journal/sqlite/place.ts', false, true],
  ['cli/journal.ts', 'core/journal/sqlite/journal.ts', false, false],
  ['testing/receiver.ts', 'core/journal/sqlite/place.ts', false, false],
  ['core/client/client.ts', 'left-pad', false, false],
])('%s → %s, types only: %s, is allowed: %s', (from, to, typesOnly, allowed) => {
  expect(fault({ from, to, typesOnly }) === undefined).toBe(allowed)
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

function arrows(): Arrow[] {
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
