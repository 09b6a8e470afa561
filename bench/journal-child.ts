/**
 * A child process for benchmarks that need a fresh process or several. Prints its results as JSON.
 *
 * - `open <path>` opens the journal, lists the open entries, and reports time and memory.
 * - `load <path> <concurrency> <ms>` prints `ready`, waits for a line on stdin, and generates load.
 */
import { once } from 'node:events'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { measureLoad, createOperation, createWork } from './journal-work.ts'
import { quantile } from './report.ts'

const [task, path = '', concurrency = '64', forMs = '1000'] = process.argv.slice(2)

/** Memory use, after garbage collection if the process runs with `--expose-gc`. */
function residentMb(): number {
  ;(globalThis as { gc?: () => void }).gc?.()
  return process.memoryUsage().rss / 2 ** 20
}

const template = createOperation().begun
const before = residentMb()
const beganMs = performance.now()
const journal = sqliteJournal({ path })
if (task === 'open') {
  let count = 0
  let after: string | undefined
  do {
    const page = await journal.listDeliverable(template, 256, after)
    count += page.entries.length
    after = page.next
  } while (after !== undefined)
  const tookMs = performance.now() - beganMs
  console.log(JSON.stringify({ tookMs, count, mb: residentMb() - before }))
} else {
  await journal.countOpen()
  console.log('ready')
  await once(process.stdin, 'data')
  const { rate, tookMs } = await measureLoad(createWork(journal), Number(concurrency), Number(forMs))
  const operations = tookMs.length
  console.log(JSON.stringify({ operations, rate, p99Ms: quantile(tookMs, 0.99), maxMs: Math.max(...tookMs) }))
  process.stdin.destroy()
}
await journal.close()
