/** Runs the SQL of docs/postgres.md on a real server. */
import { postgresJournal, postgresJournalSql } from 'billonce/postgres'
import pg from 'pg'
import { expect, test } from 'vitest'
import { newDatabase } from '../support/postgres.ts'
import { blocksOf, textOf } from './markdown.ts'

const page = textOf('docs/postgres.md')

test('the documented grants are sufficient', async () => {
  const server = await newDatabase()
  const owner = new pg.Pool({ connectionString: server.url, max: 1 })
  const url = new URL(server.url)
  url.username = 'app'
  const pool = new pg.Pool({ connectionString: url.href })
  try {
    await owner.query(postgresJournalSql({ schema: 'billonce' }))
    await owner.query('CREATE ROLE app LOGIN')
    const [block] = blocksOf(page, 'sql')
    await owner.query(block?.code ?? expect.fail('There is no SQL.'))
    const journal = postgresJournal({ pool, schema: 'billonce', migrate: false })
    expect(await journal.countOpen()).toEqual([])
    expect(await journal.knowsSinceMs('charge')).toBeGreaterThan(0)
    await journal.close()
  } finally {
    await pool.end()
    await owner.query('DROP OWNED BY app; DROP ROLE app')
    await owner.end()
    await server.stop()
  }
}, 60_000)
