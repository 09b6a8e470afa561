/** Runs the usage guide's SQL for the ID of a daily total. */
import pg from 'pg'
import { expect, onTestFinished, test, vi } from 'vitest'
import { newDatabase } from '../support/postgres.ts'
import { textOf } from './markdown.ts'

test("a daily total's ID is the same in every time zone, unlike the date that pg returns", async () => {
  const [, idSql] = /`(customer \|\| [^`]+)`/.exec(textOf('docs/guides/worker/high-volume.md')) ?? []
  const server = await newDatabase()
  onTestFinished(() => server.stop())
  onTestFinished(() => void vi.unstubAllEnvs())
  const days = new Set<number>()

  for (const zone of ['Pacific/Kiritimati', 'America/Sao_Paulo']) {
    vi.stubEnv('TZ', zone)
    const pool = new pg.Pool({ connectionString: server.url, options: `-c TimeZone=${zone}` })
    const totals = "(VALUES ('cus-7', date '2026-12-01')) totals (customer, day)"
    const { rows } = await pool.query(`SELECT ${idSql} AS id, day FROM ${totals}`)
    await pool.end()
    expect(rows[0].id).toBe('cus-7:2026-12-01')
    days.add(rows[0].day.getTime())
  }

  expect(days.size).toBe(2)
})
