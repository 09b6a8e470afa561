/** `deliverAll` on MongoDB. */
// @module-tag full
import { mongoJournal } from 'billonce/stores/mongodb'
import mongoose from 'mongoose'
import { onTestFinished, test } from 'vitest'
import { expectNightlyJob } from '../../admin/nightly-job.ts'
import { startMongod } from '../../support/mongodb.ts'

test('bills a nightly job through an outage, and reports its bad row', async () => {
  const server = await startMongod()
  const client = await mongoose.mongo.MongoClient.connect(server.url)
  onTestFinished(() => client.close().then(() => server.stop()))

  await expectNightlyJob(mongoJournal(client.db('jobs')))
})
