/** The guard against late writes relies on Drizzle's internals, so each way to write is tried in each version. */
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { createInbox, declined } from 'billonce/inbox'
import { drizzleAdapter } from 'billonce/postgres'
import type * as Drizzle from 'drizzle-orm'
import type * as Driver from 'drizzle-orm/node-postgres'
import type * as PgCore from 'drizzle-orm/pg-core'
import { beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { repositoryRoot } from '../../support/bundle.ts'
import { removeTree } from '../../support/files.ts'
import { installApp } from '../../support/install-app.ts'
import { newDatabase } from '../../support/postgres.ts'
import { createRequest } from './late-writes.ts'

const ENDS = {
  throws: { status: 500, end: () => Promise.reject(new Error('The mail server is down.')) },
  declines: { status: 402, end: () => declined('sold_out') },
}

for (const [version, app] of [['0.45'], ['1.0', 'drizzle-1']]) {
  describe(`Drizzle ${version}`, { tags: app ? ['full'] : [] }, () => {
    let folder = repositoryRoot
    beforeAll(() => {
      if (app) folder = installApp(app)
      return () => app && removeTree(folder)
    }, 600_000)

    test.each(Object.entries(ENDS))('rejects every kind of write after the handler %s', async (_, { status, end }) => {
      const load = createRequire(join(folder, 'package.json'))
      const { sql } = load('drizzle-orm') as typeof Drizzle
      const { pgTable, text } = load('drizzle-orm/pg-core') as typeof PgCore
      const grants = pgTable('grants', { id: text() })

      const server = await newDatabase()
      const root = (load('drizzle-orm/node-postgres') as typeof Driver).drizzle(server.url)
      onTestFinished(() => root.$client.end().then(() => server.stop()))
      await root.execute("CREATE TABLE grants AS SELECT 'old' AS id")
      const ormAdapter = drizzleAdapter(root, sql)
      const inbox = createInbox({ pool: root.$client, schema: 'billonce', ormAdapter, onError() {} })

      const workingWrites: Record<string, () => PromiseLike<unknown>> = {}
      const response = await inbox.once(createRequest(), { account: 'ada' }, async ({ db }) => {
        const row = { id: 'new' }
        const prepared = db.insert(grants).values(row).prepare('grant')
        const nested = await db.transaction(async (inner) => inner)
        const inserted = db.$with('inserted').as(db.insert(grants).values(row).returning())
        const writes = {
          insert: () => db.insert(grants).values(row),
          update: () => db.update(grants).set(row),
          delete: () => db.delete(grants),
          execute: () => db.execute(sql`INSERT INTO grants VALUES ('new')`),
          with: () => db.with(inserted).select().from(inserted),
          prepared: () => prepared.execute(),
          nested: () => nested.insert(grants).values(row),
        }
        for (const write of Object.values(writes)) await write()

        Object.assign(workingWrites, writes)
        return await end()
      })

      expect(response.status).toBe(status)
      expect(Object.keys(workingWrites)).toHaveLength(7)
      for (const [name, write] of Object.entries(workingWrites))
        await expect(Promise.resolve(write()), name).rejects.toMatchObject({ cause: { fault: 'unavailable' } })
      expect(await root.select().from(grants)).toEqual([{ id: 'old' }])
    })
  })
}
