/** Prints a benchmark's tables and summary, and writes them as JSON to test-results/bench. */
import { mkdirSync, writeFileSync } from 'node:fs'
import { availableParallelism, cpus } from 'node:os'
import { join } from 'node:path'
import { isShort } from './size.ts'

/** The folder for results, with one file per benchmark. */
export const RESULTS: string = join(import.meta.dirname, '../test-results/bench')

export type Cell = string | number

export interface Table {
  /** What is measured, and the baseline of any ratio. */
  readonly title: string
  /** The column headings. The first column labels the row. */
  readonly head: readonly string[]
  /** Numbers below 100 are printed with two decimals, and larger ones with none. */
  readonly rows: readonly (readonly Cell[])[]
}

export interface Figure {
  /** Such as `C: peak after the outage / capacity`. */
  readonly name: string
  readonly measured: number
}

export interface Report {
  /** The name of the result file: `herd` becomes test-results/bench/herd.json. */
  readonly name: string
  readonly tables: readonly Table[]
  /** The main figures. */
  readonly summary?: readonly Figure[] | undefined
  /** Extra data for charts and later comparisons, such as each round's figures. */
  readonly details?: unknown
}

/** Prints and saves a report. */
export function report({ name, tables, summary = [], details }: Report): void {
  for (const table of tables) console.log(`\n${formatTable(table)}`)
  const rows = summary.map((figure) => [figure.name, figure.measured])
  if (rows.length > 0) console.log(`\n${formatTable({ title: 'Summary', head: ['', 'measured'], rows })}`)
  if (isShort) {
    console.log('\nA short run: the figures mean nothing, and were not written.')
    return
  }
  mkdirSync(RESULTS, { recursive: true })
  const [cpu] = cpus()
  const machine = {
    node: process.version,
    platform: `${process.platform} ${process.arch}`,
    cpu: cpu?.model,
    cores: availableParallelism(),
  }
  const measuredAt = new Date().toISOString()
  writeFileSync(
    join(RESULTS, `${name}.json`),
    `${JSON.stringify({ name, measuredAt, machine, summary, tables, details }, undefined, 2)}\n`,
  )
  console.log(`\nWritten to test-results/bench/${name}.json`)
}

/** Shows a status line on a terminal. An empty string clears it. */
export function progress(text = ''): void {
  if (process.stderr.isTTY) process.stderr.write(`\r${text.padEnd(78)}${text === '' ? '\r' : ''}`)
}

export function median(values: readonly number[]): number {
  return values.toSorted((a, b) => a - b)[Math.floor(values.length / 2)] ?? Number.NaN
}

export function quantile(values: readonly number[], part: number): number {
  const sorted = values.toSorted((a, b) => a - b)
  return sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * part))] ?? Number.NaN
}

/** Divides round by round, so that machine noise within a round cancels out. Take the median of the result. */
export function ratios(above: readonly number[], below: readonly number[]): number[] {
  return above.map((value, index) => value / (below[index] ?? Number.NaN))
}

function formatTable({ title, head, rows }: Table): string {
  const cells = [head, ...rows.map((row) => row.map(formatCell))]
  const widths = head.map((_name, column) => Math.max(...cells.map((row) => row[column]?.length ?? 0)))
  const lines = cells.map((row) =>
    row
      .map((cell, column) => (column === 0 ? cell.padEnd(widths[column] ?? 0) : cell.padStart(widths[column] ?? 0)))
      .join('  ')
      .trimEnd(),
  )
  return [title, ...lines].join('\n')
}

function formatCell(cell: Cell): string {
  if (typeof cell === 'string') return cell
  return Math.abs(cell) < 100 ? String(Number(cell.toFixed(2))) : cell.toFixed(0)
}
