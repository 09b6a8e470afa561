/** `checkpoints.ts <path>` triggers checkpoints by many writes, by one large write, and by pruning. */
import { sqliteJournal } from '../../../src/journals/sqlite/journal.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'

const journal = sqliteJournal({ path: process.argv[2] })
const entries = Array.from({ length: 1100 }, (_, index) => sampleEntry({ operationId: `order-${index}` }))
await Promise.all(entries.map((entry) => journal.insert(entry, [])))
const large = sampleEntry({ operationId: 'large' })
await journal.insert({ ...large, request: { ...large.request, body: 'x'.repeat(5e6) } }, [])
await journal.remove(entries)
await journal.close()
