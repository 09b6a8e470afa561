/** Each test breaks a collection with a paid and a waiting order, and follows the section that the error names. */
// @module-tag full
import type { JournalStore } from 'billonce/extend'
import { mongoJournal } from 'billonce/stores/mongodb'
import mongoose from 'mongoose'
import type { mongo } from 'mongoose'
import { afterAll, beforeAll, beforeEach, expect, test } from 'vitest'
import { startMongod } from '../../support/mongodb.ts'
import type { MongoServer } from '../../support/mongodb.ts'
import { copyNewOperations, expectRepairAdvice, RepairShop } from '../../support/repair-shop.ts'

const NAME = 'billonce_journal'
const ORDERS = ['paid', 'waiting']

let server: MongoServer
let client: mongo.MongoClient
let database: mongo.Db
let collection: mongo.Collection<{ _id: string }>
let running: JournalStore
let shop: RepairShop

const copyCollection = (from: string, to: string | object) =>
  database
    .collection(from)
    .aggregate([{ $out: to }])
    .toArray()

/** Opens the journal with a single call. A concurrent one could query an index that is still being built. */
const restart = () => mongoJournal(database).countOpen()

beforeAll(async () => {
  server = await startMongod()
  client = await mongoose.mongo.MongoClient.connect(server.url)
})
afterAll(async () => {
  await client?.close()
  await server?.stop()
})
beforeEach(async () => {
  database = client.db(crypto.randomUUID())
  collection = database.collection(NAME)
  running = mongoJournal(database)

  shop = new RepairShop(() => mongoJournal(database))
  await shop.pay('paid', running)
  await shop.queue('waiting')
})

test('a renamed collection is moved back, with the writes that were stored since', async () => {
  await database.renameCollection(NAME, 'renamed')
  await shop.pay('new-paid', running)
  await expectRepairAdvice(running.getByKey('any'))
  await expectRepairAdvice(shop.resume(running))
  for (const order of ['paid', 'new-waiting']) await shop.queue(order)

  await copyCollection(NAME, { db: 'aside', coll: NAME })
  await database.renameCollection('renamed', NAME, { dropTarget: true })
  const inBoth = await copyNewOperations(mongoJournal(client.db('aside')), mongoJournal(database))

  expect(inBoth).toMatchObject([{ operationId: 'paid', state: 'pending' }])
  await shop.expectBilledOnce([...ORDERS, 'new-paid', 'new-waiting'])
})

test('a dropped collection is restored, and its waiting writes are looked up', async () => {
  await shop.queue('paid-since')
  await copyCollection(NAME, 'backup')
  await shop.pay('paid-since')

  await collection.drop()
  await expectRepairAdvice(running.getByKey('any'))

  await copyCollection('backup', NAME)
  await restart()
  await shop.recordBilled()
  await shop.expectBilledOnce([...ORDERS, 'paid-since'], ['paid-since'])
})

test('a missing index needs only a restart', async () => {
  await collection.dropIndex('newest')
  await expectRepairAdvice(shop.resume(running))

  await restart()
  await shop.expectBilledOnce(ORDERS)
})

test('a conflicting index is dropped', async () => {
  await collection.dropIndex('keys')
  await collection.createIndex({ keys: 1 }, { unique: true })
  await expectRepairAdvice(restart())

  await collection.dropIndexes()
  await restart()
  await shop.expectBilledOnce(ORDERS)
})

test("another program's documents are moved out", async () => {
  await collection.dropIndexes()
  await collection.insertMany([{ _id: 'one' }, { _id: 'two' }])
  await expectRepairAdvice(restart())

  await collection.deleteMany({ keys: { $exists: false } })
  await restart()
  await shop.expectBilledOnce(ORDERS)
})

test('a collection with a collation is copied', async () => {
  await database.renameCollection(NAME, 'dump')
  await database.createCollection(NAME, { collation: { locale: 'en' } })
  await copyCollection('dump', NAME)
  await expectRepairAdvice(restart())

  await database.renameCollection(NAME, 'collated')
  await copyCollection('collated', NAME)
  await restart()
  await shop.expectBilledOnce(ORDERS)
})

test('an unreadable header is restored alone', async () => {
  const backup = await collection.findOne({ _id: 'header' })
  await collection.updateOne({ _id: 'header' }, { $unset: { bornAtMs: true } })
  await expectRepairAdvice(restart())

  await collection.replaceOne({ _id: 'header' }, backup!)
  await restart()
  await shop.expectBilledOnce(ORDERS)
})

test('a full database gets space without losing the journal', async () => {
  const data = { failCommands: ['insert'], errorCode: 14_031 }
  await client.db('admin').command({ configureFailPoint: 'failCommand', mode: { times: 1 }, data })
  await expect(shop.pay('new')).rejects.toThrow(/keep.*billonce_journal/)

  await shop.pay('new')
  await shop.expectBilledOnce([...ORDERS, 'new'])
})
