/** Runs the store suite on SQLite without a test runner, for Deno and Bun, and prints the failed cases. */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { storeSuite } from 'billonce/testing'
import type { StoreLocation } from 'billonce/testing'
import { removeTree } from '../../support/files.ts'

const newLocation = (): StoreLocation => {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-suite-'))
  return {
    keeps: true,
    open: () => sqliteJournal({ path: join(folder, 'journal.sqlite') }),
    dispose: () => removeTree(folder),
  }
}

const failed: string[] = []
let passed = 0
for (const { name, run } of storeSuite(newLocation)) {
  try {
    await run()
    passed += 1
  } catch (error) {
    failed.push(`${name}: ${String(error)}`)
  }
}
console.log(JSON.stringify({ passed, failed }))
