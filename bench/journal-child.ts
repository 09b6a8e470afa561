/**
 * One process at a journal, for benches that need a fresh one or several: says what it found as JSON on stdout.
 *
 * journal-child.ts open <path>: opens the journal and lists what is open, and says how long that took and what memory it took
 * journal-child.ts load <path> <concurrency> <ms>: says `ready`, waits for a line, and works
 */
import { once } from 'node:events'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { measureLoad, createOperation, createWork } from './journal-work.ts'
import { quantile } from './report.ts'

const [task, path = '', concurrency = '64', forMs = '1000'] = process.argv.slice(2)

/** With what can be collected collected, where the process was told how. */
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
