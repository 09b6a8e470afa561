/** Splits lines of CSV into rows, and keeps their line numbers for error messages. */
import { CsvError, parse } from 'csv-parse/sync'

export interface Line {
  readonly text: string
  readonly number: number
}

/** A quoted cell can have several lines. `number` is the row's first line, and `text` has all of them. */
export interface Row extends Line {
  readonly cells: readonly string[]
}

/** @returns the rows, which may differ in length, and the first line of a last row whose quote is never closed */
export function splitRows(lines: readonly Line[], delimiter: string): { rows: Row[]; unclosed: Line | undefined } {
  const rows: Row[] = []
  let start = 0
  try {
    // https://csv.js.org/parse/options/
    parse(lines.map(({ text }) => `${text}\n`).join(''), {
      delimiter,
      record_delimiter: '\n',
      // People type a space before a quoted cell, and quotes inside a plain one, as in 5".
      ltrim: true,
      relax_quotes: true,
      relax_column_count: true,
      on_record(cells, { lines: end }) {
        const own = lines.slice(start, end)
        rows.push({ cells, number: own[0]?.number ?? 0, text: own.map(({ text }) => text).join(' ') })
        start = end
        return null
      },
    })
  } catch (error) {
    if (!(error instanceof CsvError && error.code === 'CSV_QUOTE_NOT_CLOSED')) throw error
  }
  return { rows, unclosed: lines[start] }
}
