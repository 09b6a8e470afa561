/** Follows "Switching journals" in docs/production/journals.md. */
// @module-tag full
import type { JournalStore } from 'billonce/extend'
import { postgresJournal } from 'billonce/postgres'
import { mongoJournal } from 'billonce/stores/mongodb'
import { sqliteJournal } from 'billonce/stores/sqlite'
import mongoose from 'mongoose'
import { spawnSync } from 'node:child_process'
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import pg from 'pg'
import { expect, onTestFinished, test } from 'vitest'
import { linkTo, openSessionShop } from '../routes/checkout/session-shop.ts'
import { createTry, ORDER, summarize } from '../routes/checkout/shop.ts'
import { repositoryRoot } from '../support/bundle.ts'
import { removeTree } from '../support/files.ts'
import { newMongoUrl, startMongod } from '../support/mongodb.ts'
import { nodeArguments } from '../support/node-program.ts'
import { newDatabase } from '../support/postgres.ts'
import { runBlock } from './run-block.ts'

async function openMongo(): Promise<JournalStore> {
  const server = await startMongod()
  const connection = mongoose.createConnection(newMongoUrl(server))
  onTestFinished(() => connection.close().then(() => server.stop()))
  return mongoJournal(connection)
}

async function openPostgres(): Promise<JournalStore> {
  const server = await newDatabase()
  const pool = new pg.Pool({ connectionString: server.url })
  onTestFinished(() => pool.end().then(() => server.stop()))
  return postgresJournal({ pool, schema: 'billonce' })
}

const runCli = (...args: string[]) =>
  spawnSync(process.execPath, [...nodeArguments, join(repositoryRoot, 'src/cli/billonce.ts'), ...args]).status

test.for([
  ['MongoDB', openMongo],
  ['PostgreSQL', openPostgres],
] as const)('an open payment ships after a switch to %s', { timeout: 120_000 }, async ([, open]) => {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-'))
  onTestFinished(() => removeTree(folder))
  const [path, backup] = [join(folder, 'journal.sqlite'), join(folder, 'old.sqlite')]
  const file = sqliteJournal({ path })
  const old = openSessionShop({ journal: file })
  for (const [index, amount] of [4000, 5000].entries()) {
    old.order.amount = amount
    expect(await summarize(old.routes.handle(createTry('hosted', { key: amount, amount })))).toBe(linkTo(index + 1))
  }
  const { entries } = await file.list({}, 10)
  expect(runCli('backup', backup, '--journal', path)).toBe(0)
  expect(runCli('confirm-backup', '--journal', backup, '--checked')).toBe(0)
  await file.close()

  const journal = await open()
  const scope = { sqliteJournal, backup, journal, console: { log() {} } }
  for (let run = 0; run < 2; run++)
    await runBlock('docs/production/journals.md', 'copyEntries', scope, 'copyEntries(backup, journal)')
  expect((await journal.list({}, 10)).entries).toEqual(entries)

  const shop = openSessionShop({ journal }, {}, old.provider)
  shop.provider.set(2, 'paid')
  await shop.routes.refresh(ORDER)
  expect(shop.parcels).toEqual(['session-2'])
  expect(shop.provider.sessions).toHaveLength(2)
})
