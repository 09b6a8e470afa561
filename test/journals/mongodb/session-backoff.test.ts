/** Listings skip payment sessions in backoff, also in a journal that 0.11.0 shares. */
// @module-tag full
import { findAlerts } from 'billonce/admin'
import { mongoJournal } from 'billonce/stores/mongodb'
import mongoose from 'mongoose'
import { beforeAll, expect, test } from 'vitest'
import { buildInBackoff, contradict, listIds, testBackoffHint } from '../session-backoff-cases.ts'
import { startMongod } from '../../support/mongodb.ts'
import { hasReleases, loadRelease } from '../../support/releases.ts'

let client: mongoose.mongo.MongoClient
beforeAll(async () => {
  const server = await startMongod()
  client = await mongoose.mongo.MongoClient.connect(server.url)

  return async () => {
    await client.close()
    await server.stop()
  }
})

testBackoffHint(() => mongoJournal(client.db(crypto.randomUUID())))

test.skipIf(!hasReleases())('lists every session that 0.11.0 wrote last', async () => {
  const release = await loadRelease<{ mongoJournal: typeof mongoJournal }>('0.11.0', 'billonce/stores/mongodb')
  const [ours, old] = [mongoJournal(client.db('shared')), release.mongoJournal(client.db('shared'))]
  const first = buildInBackoff('a')
  const second = { ...buildInBackoff('a2'), operationId: first.operationId, revision: 2 }

  await ours.insert(first, [])
  await old.insert(second, [first])
  expect(await listIds(ours)).toEqual(['a'])

  const rewritten = { ...second, version: second.version + 1 }
  await ours.replace(rewritten)
  expect(await listIds(ours)).toEqual([])
  expect(await listIds(old)).toEqual(['a', 'a'])

  await old.replace(contradict(first))
  await old.replace(contradict(rewritten))
  expect(await findAlerts(ours)).toMatchObject([{ reason: 'contradicted' }, { reason: 'contradicted' }])
})
