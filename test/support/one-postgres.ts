/** Starts the test run's shared PostgreSQL server, on which `newDatabase` creates a database per test file. */
import { fastTmpdir } from './fast-tmpdir.ts'
import { findServer, isOurServer, startPostgres } from './postgres.ts'

export async function setup(): Promise<(() => Promise<void>) | undefined> {
  if (!isOurServer || findServer() === undefined) return undefined
  const server = await startPostgres([], fastTmpdir())
  process.env['BILLONCE_TEST_SHARED_POSTGRES'] = server.url
  return async () => await server.stop()
}
