/** Finds a MongoDB write that is confirmed before it is on disk. Killing the server would find one only by luck. */
import { mongo } from 'mongoose'
import type { MongoServer } from './mongodb.ts'

const FAIL_POINT = 'pauseJournalFlusherBeforeFlush'

/**
 * Stops the server from flushing its write-ahead log. Create collections and indexes first, since they wait for a flush.
 *
 * @returns a function that resumes flushing. It is safe to call twice
 */
export async function holdFlush(server: Pick<MongoServer, 'port'>): Promise<() => Promise<void>> {
  const client = await mongo.MongoClient.connect(`mongodb://127.0.0.1:${server.port}/?directConnection=true`)
  const admin = client.db('admin')

  const { count } = await admin.command({ configureFailPoint: FAIL_POINT, mode: 'alwaysOn' })
  // A flush that has already begun could still include the next write.
  await admin.command({ waitForFailPoint: FAIL_POINT, timesEntered: Number(count) + 1, maxTimeMS: 30_000 })

  let released: Promise<void> | undefined
  return () => (released ??= admin.command({ configureFailPoint: FAIL_POINT, mode: 'off' }).then(() => client.close()))
}
