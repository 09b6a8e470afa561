/**
 * Parses the journal's location from `BILLONCE_JOURNAL`, `--journal` or the `path` option. The value often has not
 * passed through a shell: Docker, for example, keeps quotes and `~` in an env file
 * (https://github.com/docker/cli/blob/master/pkg/kvfile/kvfile.go).
 */
import { InvalidInputError, throwInvalid } from '../../core/errors.ts'
import { unquoted } from '../../core/util/decode-text.ts'
import { loadBuiltin } from '../process-owner.ts'

export type JournalLocation = {
  /** Whether the location was given explicitly, as opposed to the default. */
  readonly isNamed: boolean
  /** Whether the file depends on the working directory, as the default one does. */
  readonly isRelative?: boolean
} & (
  | { readonly address?: undefined; /** An absolute path. */ readonly path: string }
  /** `address` is a PostgreSQL URL, which may contain a password. */
  | { readonly address: string; readonly path?: undefined }
)

const DEFAULT_PATH = '.billonce/journal.sqlite'

/**
 * @param named the location; defaults to `BILLONCE_JOURNAL`
 * @throws {InvalidInputError} the value is not a journal location, or a misplaced journal has to be moved first. The
 *   message does not quote the value, because a URL may contain a password
 */
export function readLocation(named?: string): JournalLocation {
  const environment = 'process' in globalThis ? globalThis.process.env?.['BILLONCE_JOURNAL'] : undefined
  const raw = named ?? environment?.trim() ?? ''
  const text = unquoted(raw)
  const isNamed = named !== undefined || text !== ''
  const address = /^postgres(?:ql)?:/i.test(text) ? text : undefined
  const field = named === undefined ? 'BILLONCE_JOURNAL' : 'path'
  const read = isNamed ? readPath(text, field) : DEFAULT_PATH
  const path = typeof read === 'string' && address === undefined ? toAbsolutePath(read) : undefined

  // A journal may exist where the value's quotes, `~` or URL count as folder names. Without that journal's entries, a
  // repeated call could bill again.
  const exists = (file: string): boolean => loadBuiltin('node:fs')?.existsSync(file) === true
  const literal = toAbsolutePath(raw)
  if (raw !== '' && literal !== path && exists(literal)) {
    const target = path && !exists(path) ? path : 'an unused path in a persistent folder, and finish its entries there'
    throwInvalid(
      field,
      `was taken literally by an older version of billonce, which has put a journal at ${redactDatabaseUrl(literal)}. It may have open entries. Stop its processes, then move the file and its -wal to ${target}`,
    )
  }

  if (address !== undefined) return { address, isNamed }
  const isRelative = /^file:(?!\/)/i.test(text) || !loadBuiltin('node:path')?.isAbsolute(String(read))
  if (path !== undefined) return { path, isNamed, isRelative }
  // With neither a URL nor a path, `readPath` has returned an error.
  throw read as InvalidInputError
}

/** Expands a value to a file path, or returns the error that explains why it is not one. */
function readPath(text: string, field: string): string | InvalidInputError {
  const invalid = (problem: string): InvalidInputError => new InvalidInputError(field, `${field} ${problem}`)

  if (text === '' || text.includes('\0')) return invalid('must be the path of a file.')
  if (/^(?:file:)?:memory:/i.test(text)) {
    return invalid('must be the path of a file. For a journal in memory, use memoryJournal().')
  }
  if (/^file:/i.test(text)) {
    return fileUrlToPath(text) ?? invalid('is not a local file URL. Pass a path such as /var/lib/shop/billing.sqlite.')
  }
  if (/^[a-z][a-z\d+.:-]+:\/\//i.test(text)) {
    return invalid('is an unsupported URL. Pass a file path, or postgresql://….')
  }
  if (/^(?:~[^/\\]+|\$(?!HOME\b|\{HOME\})\{?\w+\}?|%(?!USERPROFILE%)\w+%)[/\\]/i.test(text)) {
    return invalid('starts with a variable or ~ that only a shell expands. Pass the full path.')
  }

  return text.replace(
    /^(?:~|\$HOME|\$\{HOME\}|%USERPROFILE%)(?=$|[/\\])/i,
    () => loadBuiltin('node:os')?.homedir() ?? '~',
  )
}

/** Accepts `file:///var/lib/x` and the relative `file:./x`. SQLite's URI parameters are not supported. */
function fileUrlToPath(text: string): string | undefined {
  const { fileURLToPath, pathToFileURL } = loadBuiltin('node:url') ?? {}
  try {
    const url = new URL(text, pathToFileURL?.(`${toAbsolutePath('.')}/`))
    return url.search === '' && url.hash === '' ? fileURLToPath?.(url) : undefined
  } catch {
    return undefined
  }
}

function toAbsolutePath(path: string): string {
  return loadBuiltin('node:path')?.resolve(path) ?? path
}

/** Redacts database URLs, which may contain a password. A path that was built from the wrong variable can hold one. */
export function redactDatabaseUrl(text: string): string {
  return text.replaceAll(/(postgres(?:ql)?:|[a-z][a-z\d+.-]+:(?=\/))\S*/gi, '$1…')
}
