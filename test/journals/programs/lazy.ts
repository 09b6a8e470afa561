/**
 * `lazy.ts <path> <settle>` writes 20 attempts, 20 receipts and 20 rejections, one at a time. It prints a mark around
 * each phase, so that a test can count the fsyncs in it.
 */
import { writeSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import type { JournalEntry } from '../../../src/core/model/entry/entry.ts'
import { sqliteJournal } from '../../../src/journals/sqlite/journal.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'

const [path = '', settle = 'flushed'] = process.argv.slice(2)
const journal = sqliteJournal({ path, settle: settle === 'lazy' ? 'lazy' : 'flushed' })
const mark = (name: string): void => void writeSync(1, `mark ${name}\n`)
const entries = (state: JournalEntry['state'], version: number, from: number): readonly JournalEntry[] =>
  Array.from({ length: 20 }, (_, index) => sampleEntry({ operationId: `order-${from + index}`, state, version }))

for (const entry of entries('sending', 1, 100)) await journal.insert(entry, [])
mark('begin')
for (const entry of entries('sending', 1, 0)) await journal.insert(entry, [])
mark('begun')
mark('receipts')
const beganAtMs = performance.now()
for (const entry of entries('succeeded', 2, 0)) await journal.replace(entry)
const tookMs = Math.ceil(performance.now() - beganAtMs)
await sleep(200)
mark(`waited, after ${tookMs} ms`)
mark('refusals')
for (const entry of entries('rejected', 2, 100)) await journal.replace(entry)
mark('refused')
await journal.close()
