/**
 * Writes the MongoDB journal of format 1. Never run it again for that format. It copies the entries of the stored SQLite
 * file, so that expected.json holds for both.
 *
 *   node --conditions=billonce-source test/released/programs/write-mongodb.ts
 */
import { mkdtempSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { gunzipSync, gzipSync } from 'node:zlib'
import { mongoJournal } from 'billonce/stores/mongodb'
import { sqliteJournal } from 'billonce/stores/sqlite'
import mongoose from 'mongoose'
import { removeTree } from '../../support/files.ts'
import { newMongoUrl, startMongod } from '../../support/mongodb.ts'
import { pathOf } from '../data.ts'
import { stopTime } from '../operations.ts'

const folder = mkdtempSync(join(tmpdir(), 'billonce-data-'))
const path = join(folder, 'journal.sqlite')
writeFileSync(path, gunzipSync(readFileSync(pathOf('sqlite.db.gz'))), { mode: 0o600 })
const source = sqliteJournal({ path })
const { entries } = await source.list({}, 1000)
const pruned = { ...entries.find(({ kind }) => kind === 'usage')!, namedAtMs: await source.knowsSinceMs('usage') }
await source.close()
removeTree(folder)

const server = await startMongod()
const connection = await mongoose.createConnection(newMongoUrl(server)).asPromise()
const journal = mongoJournal(connection)
stopTime()
// Removing an entry leaves its time in the header.
await journal.insert(pruned, [])
await journal.remove([pruned])
for (const entry of entries) await journal.insert(entry, await journal.history(entry))
const collection = connection.db!.collection('billonce_journal')
const stored = { indexes: await collection.indexes(), documents: await collection.find().toArray() }
writeFileSync(pathOf('mongodb.json.gz'), gzipSync(JSON.stringify(stored)))
await connection.close()
await server.stop()
