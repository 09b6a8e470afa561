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

/** Packages and who alone may import them: files, or a folder. A driver that leaks into a second file cannot be replaced any more. */
const packageOwners: Record<string, readonly string[]> = {
  ky: ['core/delivery/following.ts'],
  'p-retry': ['core/delivery/delivery.ts'],
  'idb-keyval': ['stores/indexeddb/'],
  uuid: ['core/model/key.ts', 'opentelemetry.ts', 'backend/postgres/statements.ts'],
  'node:sqlite': ['stores/sqlite/'],
  // The library's pool is the user's own, and its type is what is needed of it; a command has nobody to give it one.
  pg: ['cli/postgres.ts'],
  msw: ['testing/msw.ts'],
  undici: ['undici.ts'],
  react: ['react.ts'],
  '@opentelemetry/api': ['opentelemetry.ts'],
  commander: ['cli/program.ts'],
  'cli-progress': ['cli/progress.ts'],
  'csv-stringify': ['cli/export.ts'],
}

/** They read text of people: pure functions, which the command line shares with the library. */
const READERS: readonly string[] = ['core/journal/sqlite/place.ts', 'core/model/text.ts']

/** What is wrong with the arrow, or `undefined`. */
function fault({ from, to, typesOnly }: Arrow): string | undefined {
  const room = roomOf(from)
  const owners = packageOwners[packageOf(to)]
  if (owners !== undefined)
    return owners.some((owner) => from.startsWith(owner)) ? undefined : `only ${owners.join(' and ')} may import it`
  if (to === '#default-store') return from === 'options.ts' || from === 'client.ts' ? undefined : 'only options may'
  if (to === '#late-body') return from === 'core/runtime.ts' ? undefined : 'only the runtime may'
  if (to === 'billonce' || to.startsWith('billonce/')) {
    return room === 'testing' || room === 'cli' ? undefined : 'only testing and cli use the package as a user would'
  }
  if (to.startsWith('node:')) {
    const free =
      room === 'cli' ||
      ['testing/server.ts', 'undici.ts'].includes(from) ||
      /^stores\/(?:sqlite|default-node)/.test(from)
    return free || typesOnly ? undefined : 'nothing that a browser reaches may import Node'
  }
  if (!isOurs(to)) return 'this package is nobody’s; say in packageOwners whose it is'

  const target = roomOf(to)
  if (target === 'errors') return undefined
  switch (room) {
    case 'errors':
      // Errors speak of entries and outcomes, which are only named there.
      return target === 'model' && typesOnly ? undefined : 'errors import nothing but types of model'
    case 'events':
      return target === 'model' || typesOnly ? undefined : 'events import model only'
    case 'model':
      return target === 'model' ? undefined : 'model knows only model and errors'
    case 'dialects':
      if (target === 'model' || to === 'core/receiver/dialect.ts') return undefined
      // What a dialect has beside its calls is kept under its own name: standard.ts, standard-batches.ts.
      if (target === 'dialects' && nameOf(to) === nameOf(from)) return undefined
      // They speak the standard, with facts of their own.
      if (/^dialects\/(?:backend|buildbase|stripe)\.ts$/.test(from) && to === 'core/receiver/standard.ts')
        return undefined
      return target === 'dialects' ? 'dialects do not know each other' : 'a dialect knows model and its contract'
    case 'stores': {
      if (
        target === 'model' ||
        ['core/journal/store.ts', 'core/journal/codec.ts', 'core/journal/owner.ts'].includes(to)
      )
        return undefined
      // The default of a runtime is one of the journals.
      if (target === 'stores' && from.startsWith('stores/default-')) return undefined
      // A journal of several files has a folder of its own.
      if (target === 'stores' && posix.dirname(to) === posix.dirname(from) && posix.dirname(to) !== 'stores')
        return undefined
      return target === 'stores' ? 'journals do not know each other' : 'a journal knows model and its contract'
    }
    case 'engine':
      if (target === 'engine' || target === 'model' || target === 'events') return undefined
      if (to === 'core/receiver/dialect.ts' || to === 'core/journal/store.ts') {
        return typesOnly ? undefined : 'engine takes only types of the contracts'
      }
      return 'engine knows model, events and the two contracts'
    case 'api':
      return typesOnly ? undefined : 'what a client offers is types only'
    case 'options':
    case 'client':
    case 'desk':
      if (['engine', 'model', 'events', 'options', 'api'].includes(target)) return undefined
      if (to === 'core/receiver/standard.ts' || to === 'core/receiver/dialect.ts' || to === 'core/journal/store.ts')
        return undefined
      return typesOnly ? undefined : `${room} knows engine, model, events, the contracts and the standard dialect`
    case 'probe':
      return 'the probe knows errors only'
    case 'extend':
      return typesOnly || to === 'core/journal/codec.ts'
        ? undefined
        : 'authors of journals and dialects need types and the codec'
    case 'index':
      if (['api', 'client', 'options', 'events', 'model', 'dialects', 'probe'].includes(target)) return undefined
      if (to === 'core/journal/store.ts' || to === 'core/journal/memory.ts') return undefined
      return typesOnly ? undefined : 'the front door leads to what needs no driver'
    case 'opentelemetry':
      return typesOnly ? undefined : 'an observer sees events, and takes nothing but types'
    case 'postgres':
      // What is offered beside the client: its own journal, and the way of a call up to the entry.
      return ['api', 'engine', 'events', 'model', 'options'].includes(target) || to === 'backend/postgres/journal.ts'
        ? undefined
        : 'what a database can do knows the way of a call and its journal'
    case 'meter':
      return ['api', 'engine', 'model', 'options'].includes(target)
        ? undefined
        : 'a meter knows the way of a call up to the entry'
    case 'stripe':
      // The other end of the wire: it keeps its entries by the same journal functions.
      return ['stripe', 'client', 'engine', 'model', 'options'].includes(target) ||
        /^dialects\/stripe\b/.test(to) ||
        typesOnly
        ? undefined
        : 'a backend knows the journal, the model and itself'
    case 'inbox':
      // The receiving end on the user's own database: it shares the pool and the manner of the journal, not its entries.
      return ['inbox', 'model'].includes(target) ||
        [
          'backend/postgres/pool.ts',
          'backend/postgres/schema.ts',
          'core/runtime.ts',
          'backend/node.ts',
          'backend/signature.ts',
        ].includes(to) ||
        typesOnly
        ? undefined
        : 'an inbox knows requests and a database, no client'
    case 'batch':
      // A fetch between the engine and the network, which knows neither entries nor clients.
      return ['dialects', 'model', 'options'].includes(target) || to === 'core/runtime.ts'
        ? undefined
        : 'a batch knows requests and replies only'
    case 'undici':
      return typesOnly ? undefined : 'a way to send knows the contract of sending only'
    case 'service-worker':
      return typesOnly && target === 'api' ? undefined : 'a worker is handed its client, and takes nothing but types'
    case 'react':
      // It holds a client in its hand like any user; what it throws itself are the errors of the front door.
      return ['react', 'desk'].includes(target) || typesOnly
        ? undefined
        : 'a binding takes only lists, types and errors'
    case 'testing':
    case 'cli':
      // What a person writes has one reader. The bundle of the command line takes a copy.
      if (room === 'cli' && READERS.includes(to)) return undefined
      return target === room ? undefined : `${room} imports the package by its public names`
    default:
      return `${room} is no room`
  }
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
  const inModel = arrows().filter(({ from, to }) => roomOf(from) === 'model' && roomOf(to) === 'model' && isOurs(to))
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
  const named = new Set(drawing.match(/[\w/-]+\.ts/g))
  expect([...named].toSorted()).toEqual(passed.filter((path) => path !== '' && !path.startsWith('stores/')))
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
  const rooms = ['model', 'dialects', 'engine']
  for (const path of sources().filter((file) => rooms.includes(roomOf(file)) && file !== 'core/runtime.ts')) {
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
  ['batch.ts', 'core/receiver/dialect.ts', true, true],
  ['batch.ts', 'core/delivery/following.ts', true, false],
  ['batch.ts', 'api.ts', true, false],
  ['backend/inbox/database.ts', 'backend/postgres/pool.ts', false, true],
  ['inbox.ts', 'client.ts', false, false],
  ['core/journal/indexeddb/journal.ts', 'idb-keyval', false, true],
  ['core/journal/memory.ts', 'core/journal/sqlite/journal.ts', true, false],
  ['core/journal/sqlite/thread.ts', 'core/journal/sqlite/journal.ts', false, true],
  ['backend/postgres/journal.ts', 'core/journal/owner.ts', false, true],
  ['backend/postgres/work.ts', 'core/journal/sqlite/journal.ts', true, false],
  ['backend/postgres/journal.ts', 'pg', true, false],
  ['core/journal/sqlite/thread.ts', 'node:sqlite', false, true],
  ['client.ts', 'node:fs', false, false],
  ['opentelemetry.ts', '@opentelemetry/api', false, true],
  ['core/delivery/delivery.ts', '@opentelemetry/api', true, false],
  ['opentelemetry.ts', 'api.ts', true, true],
  ['opentelemetry.ts', 'core/delivery/delivery.ts', false, false],
  ['core/delivery/following.ts', '#default-fetch', false, false],
  ['core/runtime.ts', '#late-body', false, true],
  ['core/delivery/following.ts', '#late-body', false, false],
  ['service-worker.ts', 'api.ts', true, true],
  ['service-worker.ts', 'client.ts', false, false],
  ['react.ts', 'react', false, true],
  ['page/known.ts', 'react', false, false],
  ['page/known.ts', 'api.ts', true, true],
  ['react.ts', 'core/delivery/delivery.ts', false, false],
  ['client.ts', 'page/known.ts', false, false],
  ['testing/receiver.ts', 'core/model/key.ts', true, false],
  ['testing/journal-first.ts', 'billonce', false, true],
  ['cli/journal.ts', 'core/journal/sqlite/place.ts', false, true],
  ['cli/journal.ts', 'core/journal/sqlite/journal.ts', false, false],
  ['testing/receiver.ts', 'core/journal/sqlite/place.ts', false, false],
  ['client.ts', 'left-pad', false, false],
])('%s → %s, types only: %s, is allowed: %s', (from, to, typesOnly, allowed) => {
  expect(fault({ from, to, typesOnly }) === undefined).toBe(allowed)
})

function roomOf(path: string): string {
  return path.includes('/') ? path.slice(0, path.indexOf('/')) : path.replace(/\.ts$/, '')
}

function nameOf(path: string): string {
  return posix.basename(path, '.ts').replace(/-.*/, '')
}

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
