/** The real migration tools of Drizzle and Prisma, against the set-up of docs/production/postgres.md. */
// @module-tag long
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createInbox } from 'billonce/inbox'
import { postgresJournal } from 'billonce/postgres'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { blocksOf, textOf } from '../../../docs/markdown.ts'
import { removeTree } from '../../../support/files.ts'
import { installApp } from '../../../support/install-app.ts'
import { newDatabase } from '../../../support/postgres.ts'
import { coffee, setUp } from '../../../support/world.ts'

interface Tool {
  /** The folder in test/apps. */
  readonly app: string
  /** The application's files, for a table `orders` with these text columns. */
  readonly buildFiles: (columns: readonly string[]) => Record<string, string>
  readonly command: readonly string[]
  /** What the tool says if it stops at tables in `public`. Without it, the tool drops them. */
  readonly complaint?: RegExp
}

const drizzle: Omit<Tool, 'app'> = {
  buildFiles: (columns) => ({
    'drizzle.config.ts': blocksOf(textOf('docs/production/postgres.md'), 'javascript')[0]?.code ?? '',
    'schema.ts': `import { pgTable, text } from 'drizzle-orm/pg-core'
      export const orders = pgTable('orders', { ${columns.map((column) => `${column}: text()`).join(', ')} })`,
  }),
  command: ['drizzle-kit', 'push', '--force'],
}

const TOOLS: Record<string, Tool> = {
  'drizzle-kit 0.31': { app: 'migrations', ...drizzle },
  'drizzle-kit 1.0': { app: 'drizzle-1', ...drizzle, complaint: /Confirm data loss/ },
}

if (process.env['PRISMA_SCHEMA_ENGINE_BINARY']) {
  TOOLS['Prisma 7'] = {
    app: 'orms',
    buildFiles: (columns) => ({
      'prisma.config.ts': 'export default { datasource: { url: process.env.DATABASE_URL } }',
      'schema.prisma': buildPrismaSchema(columns),
    }),
    command: ['prisma', 'migrate', 'dev', '--name', 'change'],
    complaint: /Drift detected/,
  }
} else if (process.env['BILLONCE_TEST_LONG']) {
  console.warn(
    "Skipping prisma migrate dev: Prisma's native schema engine is not on npm. Set PRISMA_SCHEMA_ENGINE_BINARY to its path.",
  )
}

function buildPrismaSchema(columns: readonly string[]): string {
  const fields = columns.map((column) => `${column} String${column === 'id' ? ' @id' : '?'}`)
  return ['datasource db {', 'provider = "postgresql"', '}', 'model orders {', ...fields, '}'].join('\n')
}

describe.each(Object.entries(TOOLS))('%s', { tags: ['long'], timeout: 300_000 }, (_, tool) => {
  const { app, buildFiles, command, complaint } = tool
  let folder: string
  beforeAll(() => {
    folder = installApp(app)
  }, 600_000)
  afterAll(() => removeTree(folder), 120_000)

  /** Bills and receives a request, migrates the application's table, and repeats both. */
  async function billAroundMigration(schema: string) {
    const server = await newDatabase()
    const pool = new pg.Pool({ connectionString: server.url })
    onTestFinished(async () => {
      await pool.end()
      await server.stop()
    })
    removeTree(join(folder, 'migrations'))
    const migrate = (...columns: string[]): void => {
      for (const [name, text] of Object.entries(buildFiles(columns))) writeFileSync(join(folder, name), text)
      const env = { ...process.env, CHECKPOINT_DISABLE: '1', DATABASE_URL: server.url }
      execFileSync('npx', ['--no', '--', ...command], { cwd: folder, env, stdio: 'pipe', timeout: 120_000 })
    }
    const { fakeApi, anotherClient } = setUp()
    let handled = 0
    const bill = async (): Promise<void> => {
      await anotherClient({ journal: postgresJournal({ pool, schema }) }).charge(coffee, { operationId: 'order-1' })
      const request = new Request('https://shop.example/', { method: 'POST', headers: { 'idempotency-key': 'key-1' } })
      await createInbox({ pool, schema }).once(request, { account: 'ada' }, () => ({ handled: ++handled }))
    }
    migrate('id')
    await bill()
    migrate('id', 'note')
    await pool.query('SELECT note FROM orders')
    await bill()
    return { requests: fakeApi.ledger.requests.length, handled }
  }

  test('leaves the tables in the schema billonce alone', async () => {
    expect(await billAroundMigration('billonce')).toEqual({ requests: 1, handled: 1 })
  })

  test('drops the tables in public, or asks to', async () => {
    const result = await billAroundMigration('public').catch(
      (error: unknown) => `${String(Object(error).stdout)}${String(error)}`,
    )
    expect(result).toEqual(complaint ? expect.stringMatching(complaint) : { requests: 2, handled: 2 })
  })
})
