/** The store suite on a standalone server, with the newest and the oldest Mongoose. */
import { createRequire } from 'node:module'
import { mongoJournal } from 'billonce/stores/mongodb'
import { storeSuite } from 'billonce/testing'
import type { StoreLocation } from 'billonce/testing'
import type { Connection, Mongoose } from 'mongoose'
import { afterAll, beforeAll, describe, test } from 'vitest'
import { casesOfRun } from '../../support/length.ts'
import { newMongoUrl, startMongod } from '../../support/mongodb.ts'
import type { MongoServer } from '../../support/mongodb.ts'
import { testAcceptedAlerts, testCustomerFilter, testLargeEntries, testListingOrder } from '../own-cases.ts'

let server: MongoServer
beforeAll(async () => void (server = await startMongod()))
afterAll(() => server?.stop())

for (const [name, options, tags] of [
  ['mongoose', { serverApi: { version: '1', strict: true } }, []],
  ['mongoose-5', { useNewUrlParser: true, useUnifiedTopology: true }, ['full']],
] as [string, object, string[]][]) {
  describe(`${name}`, { tags }, () => {
    let connection: Connection
    beforeAll(() => {
      const mongoose: Mongoose = createRequire(import.meta.url)(name)
      connection = mongoose.createConnection(newMongoUrl(server), options)
    })
    afterAll(() => connection.close())

    const getCollection = () => connection.db!.collection('billonce_journal')
    const createPlace = (): StoreLocation => ({
      keeps: true,
      open: () => mongoJournal(connection),
      async editText({ key }, edit) {
        const { _id, newest } = (await getCollection().findOne({ 'newest.key': key }))!
        await getCollection().updateOne({ _id }, { $set: { 'newest.entry': edit(newest.entry) } })
      },
      // The indexes stay, because creating them takes longer than most cases.
      dispose: async () => void (await getCollection().deleteMany({})),
    })
    for (const { name: title, run } of casesOfRun(storeSuite(createPlace), 4)) test(`${title}`, run)
    testListingOrder(createPlace)
    testLargeEntries(createPlace)
    testAcceptedAlerts(createPlace)
    testCustomerFilter(createPlace)
  })
}
