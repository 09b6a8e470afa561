/** Reads a list of entries from stdin, for `evidence -`. */
import { stripVTControlCharacters } from 'node:util'
import { parseReceived } from 'billonce/admin'
import { usageError } from '../errors.ts'
import { readTextFile } from './files.ts'

/** One entry that the user has named. */
export interface NamedEntry {
  readonly ref: string
  /** Tells apart the entries of several endpoints that have the same key. */
  readonly endpoint?: string | undefined
  readonly receipt?: object | undefined
}

interface Line {
  readonly text: string
  readonly number: number
}

type HasEntry = (ref: string) => Promise<boolean>

const DELIMITERS = [',', ';', '\t', '|']
const KEY_HEADER = /^(?:idempotency[ _-]?)?keys?$/i
/** The header of a single column, which may also hold operation IDs. */
const REF_HEADER = /^(?:(?:idempotency[ _-]?)?key|operation(?:[ _-]?id)?|id|ref)s?$/i
const LIST_HEADER = /^\s*STATE\s{2}.*\s{2}KEY\s*$/
/** An empty row of a spreadsheet, Excel's hint at the delimiter, or a Markdown code fence. */
const EMPTY_LINE = /^(?:[\s,;|"]*|sep=.|```\w*)$/
const OPEN_QUOTE = /^\s*"(?:[^"]|"")*$/

/**
 * Reads the table of `list`, CSV with a `key` column, or one entry from each line: a `<ref>`, which may be quoted, or a
 * JSON object with `key` and optionally `receipt`. Throws a usage error that names the first malformed line.
 *
 * @param hasEntry an operation ID can look like a header or a row, so a line that names an entry is taken as it is
 */
export async function readRefLines(hasEntry: HasEntry): Promise<NamedEntry[]> {
  const input = stripVTControlCharacters(await readTextFile('list', '-'))
  const allLines = input.split(/\r*\n|\r/).map((text, index) => ({ text, number: index + 1 }))
  const lines = allLines.filter(({ text }) => !EMPTY_LINE.test(text))
  const [first, ...rest] = lines
  if (first && !isJsonLine(first) && !(await hasEntry(first.text.trim()))) {
    if (Array.isArray(parseReceived(input))) throw lineError(first, "starts a JSON array. Pipe it through jq -c '.[]'")
    // Concatenated files repeat their header.
    const isRow = ({ text }: Line): boolean =>
      !EMPTY_LINE.test(text) && !LIST_HEADER.test(text) && text.trim() !== first.text.trim()
    if (LIST_HEADER.test(first.text)) return rest.filter(isRow).map(parseListRow)
    if (REF_HEADER.test(unquote(first.text))) return await parseLines(rest.filter(isRow), hasEntry)
    for (const delimiter of DELIMITERS) {
      const header = splitCells(first.text, delimiter).map(unquote)
      if (!header.some((name) => KEY_HEADER.test(name))) continue
      const rows = joinQuotedLines(allLines.slice(first.number), delimiter)
      return rows.filter(isRow).map((row) => parseCsvRow(row, header, delimiter))
    }
  }
  return await parseLines(lines, hasEntry)
}

async function parseLines(lines: readonly Line[], hasEntry: HasEntry): Promise<NamedEntry[]> {
  const entries: NamedEntry[] = []
  for (const line of lines) entries.push(isJsonLine(line) ? parseJsonLine(line) : await parseRefLine(line, hasEntry))
  return entries
}

function isJsonLine({ text }: Line): boolean {
  return text.trimStart().startsWith('{')
}

function parseJsonLine(line: Line): NamedEntry {
  const json = parseReceived(line.text.trim()) as object | undefined
  const { key, endpoint, receipt }: Record<string, unknown> = { ...json }
  if (typeof key !== 'string')
    throw lineError(line, 'is not a JSON object with a "key". With jq, pass -c and select(.key)')
  if (receipt !== undefined && (typeof receipt !== 'object' || receipt === null))
    throw lineError(line, 'has a "receipt" that is not a JSON object')
  return { ref: key, endpoint: typeof endpoint === 'string' ? endpoint : undefined, receipt }
}

async function parseRefLine(line: Line, hasEntry: HasEntry): Promise<NamedEntry> {
  const text = line.text.trim()
  const words = text.split(/[\s,;|"'‘’“”]+/)
  if (words.length === 1 || (await hasEntry(text))) return { ref: text }
  const ref = unquote(text.replaceAll(/^[,;]+|[,;]+$/g, ''))
  if (await hasEntry(ref)) return { ref }
  // Do not guess the column: an amount or a row number can be another entry's operation ID.
  for (const word of words.filter(Boolean))
    if (await hasEntry(word))
      throw lineError(
        line,
        'has more than a key. Pass one key on each line, CSV whose first line names a "key" column, or the output of --json',
      )
  return { ref }
}

function parseListRow(line: Line): NamedEntry {
  const ref = /\s{2}(\S+)$/.exec(line.text.trim())?.[1]
  if (ref === undefined) throw lineError(line, 'is not a row of the table above it. Remove it, or use list --json')
  return { ref }
}

/** A quoted cell can have several lines. Read as a row, a line of a note could name another entry. */
function joinQuotedLines(lines: readonly Line[], delimiter: string): Line[] {
  const rows: Line[] = []
  let unfinished: Line | undefined
  for (const line of lines) {
    const row: Line = unfinished ? { ...unfinished, text: `${unfinished.text} ${line.text}` } : line
    const lastCell: string = splitCells(unfinished ? `"${line.text}` : line.text, delimiter).at(-1) ?? ''
    unfinished = OPEN_QUOTE.test(lastCell) ? row : undefined
    if (!unfinished) rows.push(row)
  }
  if (unfinished) throw lineError(unfinished, 'opens a quote that is never closed. Close it, or remove it')
  return rows
}

function parseCsvRow(line: Line, header: readonly string[], delimiter: string): NamedEntry {
  const cells = splitCells(line.text, delimiter).map(unquote)
  if (cells.length !== header.length)
    throw lineError(line, `does not have the header's ${header.length} columns. Correct the row, or remove it`)
  const getCell = (column: RegExp): string | undefined => cells[header.findIndex((name) => column.test(name))]
  const ref = getCell(KEY_HEADER)
  if (!ref) throw lineError(line, 'has no key. Add it, or remove the row')
  return { ref, endpoint: getCell(/^endpoint$/i) || undefined }
}

/** Splits a row of CSV. A delimiter is inside a cell if that cell has opened a quote and not closed it. */
function splitCells(text: string, delimiter: string): string[] {
  const cells: string[] = []
  for (const part of text.split(delimiter)) {
    const isInQuotes = OPEN_QUOTE.test(cells.at(-1) ?? '')
    cells.push(isInQuotes ? `${cells.pop()}${delimiter}${part}` : part)
  }
  return cells
}

function unquote(cell: string): string {
  const quoted = /^["'‘“](.*)["'’”]$/.exec(cell.trim())?.[1]
  return (quoted?.replaceAll('""', '"') ?? cell).trim()
}

function lineError({ number }: Line, problem: string): Error {
  return usageError(`Line ${number} of stdin ${problem}. Nothing was changed.`)
}
