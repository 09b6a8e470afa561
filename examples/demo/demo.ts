/** `./dev demo`: runs billonce and two plain programs through the same failures, and prints what the server billed. */
import { setMaxListeners } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { parseArgs, styleText } from 'node:util'
import { clientTable, stripeTable, type Cell, type Table } from './tables.ts'

const HELP = `Usage: ./dev demo [--json]

Compares billonce with ky and p-retry, and then with an imitation of Stripe's SDK, under injected failures.
Exits with 1 if billonce does not bill exactly once, or leaves an order behind without an alert.
`

/** A row mostly waits for backoff, so this many run at once. */
const CONCURRENT_ROWS = 3

const COLORS = { '✓': 'green', '!': 'yellow', '✗': 'red' } as const

const { json } = readOptions()
const interrupted = new AbortController()
setMaxListeners(0, interrupted.signal) // one for each running child process
for (const [signal, exitCode] of [
  ['SIGINT', 130],
  ['SIGTERM', 143],
  ['SIGHUP', 129],
] as const) {
  process.on(signal, () => {
    process.exitCode = exitCode
    interrupted.abort()
  })
}
process.stdout.on('error', () => interrupted.abort()) // as in `./dev demo | head`
const folder = mkdtempSync(join(tmpdir(), 'billonce-demo-'))
// The child processes have exited by then.
process.once('beforeExit', () => void rm(folder, { recursive: true, force: true, maxRetries: 3 }))

try {
  await demo()
} catch (error) {
  if (!interrupted.signal.aborted) {
    console.error(error instanceof Error ? error.message : error)
    process.exitCode = 1
    interrupted.abort()
  }
}

async function demo(): Promise<void> {
  const client = await runTable(clientTable)
  const stripe = await runTable(stripeTable)
  // Stripe's results come first, because scripts may read them by position.
  if (json) console.log(JSON.stringify([...stripe, ...client].map(({ data }) => data)))
  if ([...client, ...stripe].some(({ data, mark }) => data.program === 'billonce' && mark === '✗')) {
    console.error('billonce did not charge exactly once and complete the order. Please report this bug.')
    process.exitCode = 1
  }
}

/** Prints each row as soon as it and the rows above it have finished. */
async function runTable({ intro, programs, rows, cellWidth, conclusion }: Table): Promise<Cell[]> {
  const labelWidth = Math.max(...rows.map(({ name }) => name.length))
  const printRow = (
    label: string,
    cells: readonly (readonly [style: Parameters<typeof styleText>[0], text: string])[],
  ): void => {
    const texts = cells.map(([style, text]) => styleText(style, text.padEnd(cellWidth)))
    print(`  ${[label.padEnd(labelWidth), ...texts].join('  ').trimEnd()}\n`)
  }
  print(intro)
  printRow(
    '',
    programs.map((name) => ['bold', name]),
  )

  const printed: Promise<Cell[]>[] = []
  for (const { name, run } of rows) {
    const [rowAbove, freeSlot] = [printed.at(-1), printed.at(-CONCURRENT_ROWS)]
    const runRow = async (): Promise<Cell[]> => {
      await freeSlot
      const [cells] = await Promise.all([run({ folder, signal: interrupted.signal }), rowAbove])
      printRow(
        name,
        cells.map(({ mark, text }) => [COLORS[mark], `${mark} ${text}`]),
      )
      return cells
    }
    printed.push(runRow())
  }
  const cells = (await Promise.all(printed)).flat()
  print(conclusion)
  return cells
}

function print(text: string): void {
  if (!json) process.stdout.write(text)
}

/** Exits the process on `--help` or an invalid flag. */
function readOptions(): { readonly json: boolean } {
  try {
    const { values } = parseArgs({
      options: { json: { type: 'boolean', default: false }, help: { type: 'boolean', short: 'h' } },
    })
    if (!values.help) return values
    process.stdout.write(HELP)
    process.exit(0)
  } catch (error) {
    process.stderr.write(`demo: ${error instanceof Error ? error.message : String(error)}\n\n${HELP}`)
    process.exit(2)
  }
}
