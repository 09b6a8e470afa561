/** `deliverAll` on the default journal. docs/examples/programs.test.ts runs it in a process of its own. */
// @module-tag full
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { onTestFinished, test } from 'vitest'
import { removeTree } from '../support/files.ts'
import { expectNightlyJob } from './nightly-job.ts'

test('bills a nightly job through an outage, and reports its bad row', async () => {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-nightly-'))
  const journal = sqliteJournal({ path: join(folder, 'journal.sqlite') })
  onTestFinished(() => journal.close().then(() => removeTree(folder)))

  await expectNightlyJob(journal)
})
