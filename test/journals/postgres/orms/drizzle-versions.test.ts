/** The guard against late writes relies on Drizzle's internals, so each kind of query is tried in each version. */
// @module-tag full
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import { createInbox, declined } from 'billonce/inbox'
import { drizzleAdapter } from 'billonce/postgres'
import type * as Drizzle from 'drizzle-orm'
import type * as Driver from 'drizzle-orm/node-postgres'
import type * as PgCore from 'drizzle-orm/pg-core'
import { beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { repositoryRoot } from '../../../support/bundle.ts'
import { removeTree } from '../../../support/files.ts'
import { installApp } from '../../../support/install-app.ts'
import { newDatabase } from '../../../support/postgres.ts'
import { createRequest } from './late-writes.ts'

const ENDS = {
  throws: { status: 500, end: () => Promise.reject(new Error('The mail server is down.')) },
  declines: { status: 402, end: () => declined('sold_out') },
}

for (const [version, app] of [['0.45'], ['1.0', 'drizzle-1']]) {
  describe(`Drizzle ${version}`, () => {
    let folder = repositoryRoot
    beforeAll(() => {
      if (app) folder = installApp(app)
      return () => app && removeTree(folder)
    }, 600_000)

    test.each(Object.entries(ENDS))('rejects every kind of query after the handler %s', async (_, { status, end }) => {
      const load = createRequire(join(folder, 'package.json'))
      const { sql, defineRelations } = load('drizzle-orm') as typeof Drizzle & {
        defineRelations?: (tables: object) => object
      }
      const { pgTable, text } = load('drizzle-orm/pg-core') as typeof PgCore
      const grants = pgTable('grants', { id: text() })
      const config = { schema: { grants }, relations: defineRelations?.({ grants }) }

      const server = await newDatabase()
      const root = (load('drizzle-orm/node-postgres') as typeof Driver).drizzle(server.url, config)
      onTestFinished(() => root.$client.end().then(() => server.stop()))
      await root.execute("CREATE TABLE grants AS SELECT 'old' AS id")
      const ormAdapter = drizzleAdapter(root, sql)
      const inbox = createInbox({ pool: root.$client, schema: 'billonce', ormAdapter, onError() {} })

      const workingQueries: Record<string, () => PromiseLike<unknown>> = {}
      let duringRollback: Promise<unknown> | undefined
      const response = await inbox.once(createRequest(), { account: 'ada' }, async ({ db }) => {
        const row = { id: 'new' }
        const prepared = db.insert(grants).values(row).prepare('grant')
        const nested = await db.transaction(async (inner) => inner)
        const inserted = db.$with('inserted').as(db.insert(grants).values(row).returning())
        const queries = {
          insert: () => db.insert(grants).values(row),
          update: () => db.update(grants).set(row),
          delete: () => db.delete(grants),
          execute: () => db.execute(sql`INSERT INTO grants VALUES ('new')`),
          with: () => db.with(inserted).select().from(inserted),
          relational: () => db.query.grants.findMany(),
          prepared: () => prepared.execute(),
          nested: () => nested.insert(grants).values(row),
        }
        for (const query of Object.values(queries)) await query()

        Object.assign(workingQueries, queries)
        duringRollback = Promise.allSettled([setImmediate().then(queries.insert)])
        return await end()
      })

      expect(response.status).toBe(status)
      expect(await duringRollback).toMatchObject([{ status: 'rejected' }])
      expect(Object.keys(workingQueries)).toHaveLength(8)
      for (const [name, query] of Object.entries(workingQueries))
        await expect(Promise.resolve(query()), name).rejects.toMatchObject({ cause: { fault: 'unavailable' } })
      expect(await root.select().from(grants)).toEqual([{ id: 'old' }])
    })
  })
}
