/**
 * `export`: entries for finance, as a workbook, CSV or JSON lines. Amounts are the only fields of a body that it contains.
 */
import { rename, rm, open } from 'node:fs/promises'
import { dirname, basename, join } from 'node:path'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { stringify } from 'csv-stringify/sync'
import { usageError } from './failure.ts'
import type { Reading } from './journal.ts'
import { noteUnreadable, selected } from './list.ts'
import type { Conditions } from './list.ts'
import { jsonOf } from './output.ts'
import type { Output } from './output.ts'
import { startProgress } from './progress.ts'
import { harmless, isoOf, plural } from './text.ts'
import { rowOf } from './view.ts'
import { writeWorkbook } from './workbook.ts'

export interface ExportOptions extends Conditions {
  readonly format: 'csv' | 'json' | 'xlsx'
  readonly output?: string | undefined
  readonly fromMs?: number | undefined
  readonly toMs?: number | undefined
  readonly by: 'named' | 'settled'
  readonly bom: boolean
}

/** The columns in order. Add new ones at the end. */
const COLUMNS = [
  'kind',
  'operation',
  'subject',
  'revision',
  'state',
  'reason',
  'amount',
  'currency',
  'quantity',
  'receipt_id',
  'named_at',
  'settled_at',
  'attempts',
  'key',
  'scope',
  'endpoint',
] as const

type Line = Readonly<Record<(typeof COLUMNS)[number], string | number | null>>

function lineOf(entry: JournalEntry): Line {
  const row = rowOf(entry)
  const { amount, currency, quantity } = row
  return {
    kind: row.kind,
    operation: row.operationId,
    subject: row.subject,
    revision: row.revision,
    state: row.state,
    reason: row.reason,
    amount,
    currency,
    quantity,
    receipt_id: row.receiptId,
    named_at: isoOf(row.namedAtMs),
    settled_at: row.settledAtMs === null ? null : isoOf(row.settledAtMs),
    attempts: row.attempts,
    key: row.key,
    scope: row.scope,
    endpoint: row.endpoint,
  }
}

/** Digits that a spreadsheet changes: with a leading zero, or more than 15. */
const FRAGILE = /^(?:0\d+|\d{16,})$/

/** The number of lines that are written at once. */
const BATCH = 512

/** Writes page by page. The file appears only when it is complete. */
export async function exportEntries(
  store: JournalStore,
  options: ExportOptions,
  out: Output,
  nowMs: number,
): Promise<void> {
  const { format, output, fromMs = -Infinity, toMs = Infinity } = options
  if (toMs < fromMs) throw usageError('--to is before --from, so no entry can match. Swap them.')
  if (format === 'xlsx' && output === undefined) throw usageError('A workbook needs a file: -o entries.xlsx.')
  const reading: Reading = { unreadable: 0 }
  const sink = output === undefined ? undefined : await fileSink(output)
  const progress = startProgress('exporting', out.json || sink === undefined)
  let count = 0
  let isFragile = false
  async function* batches(): AsyncGenerator<readonly Line[]> {
    let batch: Line[] = []
    for await (const entry of selected(store, options, nowMs, reading)) {
      if (!sink && out.isClosed) return
      if (!isWithin(entry, options)) continue
      const line = lineOf(entry)
      isFragile ||= format === 'csv' && Object.values(line).some((field) => FRAGILE.test(String(field)))
      batch.push(line)
      count += 1
      if (batch.length < BATCH) continue
      yield batch
      batch = []
      progress.update(count, count)
    }
    yield batch
  }
  try {
    if (sink && format === 'xlsx') await writeWorkbook(rowsOf(batches()), (bytes) => sink.write(bytes))
    else {
      const write = (text: string): Promise<void> => (sink ? sink.write(text) : out.write(text))
      if (format === 'csv') await write(`${options.bom ? '\uFEFF' : ''}${csvOf([COLUMNS])}`)
      for await (const batch of batches()) await write(textOf(batch, format))
    }
    await sink?.finish()
  } catch (error) {
    await sink?.discard()
    throw error
  } finally {
    progress.stop()
  }
  noteUnreadable(reading, out)
  if (isFragile)
    out.note(
      'A spreadsheet would drop leading zeros or round long numbers of this CSV. For a spreadsheet: -o entries.xlsx',
    )
  if (sink) out.note(`${plural(count, 'entry')} exported to ${output}.`)
}

async function* rowsOf(batches: AsyncIterable<readonly Line[]>): AsyncGenerator<(string | number | null)[][]> {
  yield [[...COLUMNS]]
  for await (const batch of batches) {
    yield batch.map((line) => {
      const { quantity } = line
      // A decimal is stored as text. As a number, a sheet can add it up.
      const isShort = quantity !== null && String(quantity).length <= 15
      const row = { ...line, quantity: isShort ? Number(quantity) : quantity }
      return COLUMNS.map((column) => row[column])
    })
  }
}

function isWithin(entry: JournalEntry, { fromMs, toMs, by }: ExportOptions): boolean {
  const atMs = by === 'named' ? entry.namedAtMs : 'settledAtMs' in entry ? entry.settledAtMs : null
  if (fromMs === undefined && toMs === undefined) return true
  return atMs !== null && (fromMs === undefined || atMs >= fromMs) && (toMs === undefined || atMs < toMs)
}

function textOf(lines: readonly Line[], format: ExportOptions['format']): string {
  if (format === 'json') return lines.map((line) => `${jsonOf(line)}\n`).join('')
  return csvOf(lines.map((line) => COLUMNS.map((column) => line[column])))
}

/** CSV as in RFC 4180, but without formulas: a customer of the shop may have chosen an operationId. */
function csvOf(records: readonly (readonly unknown[])[]): string {
  return records.length === 0 ? '' : stringify([...records], { record_delimiter: '\r\n', cast: { string: defused } })
}

/**
 * Puts an apostrophe before each text that a spreadsheet could read as the start of a formula. In much of Europe, `;`
 * or a tab separates cells. Then a cell may begin in the middle of a field, even inside quotes.
 */
function defused(text: string): string {
  return harmless(text).replaceAll(/(?<=^|[;,|"])(\s*)(?=[=+\-@\uff0b\uff0d\uff1d\uff20])/g, "$1'")
}

async function fileSink(path: string): Promise<{
  write(data: string | Uint8Array): Promise<void>
  finish(): Promise<void>
  discard(): Promise<void>
}> {
  const part = join(dirname(path), `.${basename(path)}.${process.pid}.part`)
  let file
  try {
    file = await open(part, 'wx', 0o600)
  } catch (error) {
    throw usageError(`${path} cannot be written (${(error as NodeJS.ErrnoException).code}).`)
  }
  return {
    async write(data) {
      await file.appendFile(data)
    },
    async finish() {
      await file.sync()
      await file.close()
      await rename(part, path)
    },
    async discard() {
      await file.close().catch(() => {})
      await rm(part, { force: true })
    },
  }
}
