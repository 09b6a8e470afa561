/** The ORM suite for Prisma, Kysely, and the adapters for Knex and TypeORM that docs/production/postgres.md shows. */
// @module-tag long
import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { blocksOf, textOf } from '../../../docs/markdown.ts'
import { mistakesIn } from '../../../support/compile.ts'
import { removeTree } from '../../../support/files.ts'
import { installApp } from '../../../support/install-app.ts'
import { newDatabase } from '../../../support/postgres.ts'
import type { PostgresServer } from '../../../support/postgres.ts'
import { testOrm } from './suite.ts'
import type { Orm } from './suite.ts'

const NAMES = ['Prisma', 'Kysely', 'Knex', 'TypeOrm'] as const

describe('with the installed package', { tags: ['long'] }, () => {
  let folder: string
  let server: PostgresServer
  let app: Record<`connect${(typeof NAMES)[number]}`, (url: string) => Orm | Promise<Orm>>

  beforeAll(async () => {
    server = await newDatabase()
    folder = installApp('orms')
    // `generate` does not run the schema engine, but downloads it unless this variable names a file.
    const env = { ...process.env, CHECKPOINT_DISABLE: '1', PRISMA_SCHEMA_ENGINE_BINARY: process.execPath }
    execFileSync('npx', ['prisma', 'generate'], { cwd: folder, env, stdio: 'pipe' })
    const [knex, typeOrm] = blocksOf(textOf('docs/production/postgres.md'), 'typescript')
    writeFileSync(join(folder, 'docs-knex.ts'), knex?.code ?? '')
    writeFileSync(join(folder, 'docs-typeorm.ts'), typeOrm?.code ?? '')
    app = (await import(join(folder, 'orms.ts'))) as typeof app
  }, 600_000)
  afterAll(async () => {
    await server?.stop()
    if (folder) removeTree(folder)
  }, 60_000)

  test("callbacks get the ORM's own transaction type", () => {
    const files = Object.fromEntries(
      ['orms.ts', 'types.ts'].map((name) => [name, readFileSync(join(folder, name), 'utf8')]),
    )
    const compilerOptions = {
      module: 'nodenext',
      strict: true,
      skipLibCheck: true,
      allowImportingTsExtensions: true,
      noEmit: true,
    }

    expect(mistakesIn(folder, files, { compilerOptions })).toEqual([])
  })

  describe.each(NAMES)('%s', (name) => {
    testOrm(
      () => server.url,
      (url) => app[`connect${name}`](url),
      name === 'TypeOrm' ? 'never' : 'after a failure',
    )
  })
})
