/**
 * Calls that share a statement with other calls of their kind. If the answer to a statement was lost, the next run
 * checks whether the first run was committed.
 */
import { refused } from './schema.ts'
import { changesOf, keyIdOf, kindIdOf, listsOf } from './statements.ts'
import type { Change, Row, Statements } from './statements.ts'
import type { Database } from './database.ts'
import type { GoneAsk, InsertAsk } from './methods.ts'
import type { Fields, Query } from './pool.ts'
import type { Shared } from './work.ts'

export interface Groups {
  readonly insert: Shared<InsertAsk, readonly Fields[] | null>
  readonly replace: Shared<Change, boolean>
  readonly remove: Shared<GoneAsk, boolean>
  readonly get: Shared<string, readonly Fields[]>
  readonly history: Shared<string, readonly Fields[]>
}

/** A procedure is gone, or the role may not call it (PostgreSQL manual, Appendix A). Nothing was written. */
const NOT_CALLABLE: readonly unknown[] = ['42883', '42501']

export function groupsOf(sql: Statements, database: Pick<Database, 'calls' | 'clock'>): Groups {
  const write: Write = async (query, text, lockMs, lists) => {
    const sentAtMs = Date.now()
    const values = [String(lockMs), ...lists]
    const call = database.calls.get(text)
    const [row] = await query(call ?? text, values).catch((error: unknown) => {
      if (!call || !NOT_CALLABLE.includes(Object(error).code)) throw error
      database.calls.delete(text)
      return query(text, values)
    })
    if (!row || row['now_ms'] === null) return undefined
    if ('synchronous' in row && !['on', 'remote_apply'].includes(String(row['synchronous'])))
      throw refused(
        'This server does not let commits wait for its disk, so a power cut could lose them. Use another server.',
        'unavailable',
      )
    database.clock.learn(row['now_ms'], sentAtMs)
    return row
  }
  // If a backend is ended while it waits for its standby, its rows become visible although a failover would lose them.
  const confirmed = <Ask, Answer>(of: Shared<Ask, Answer>): Shared<Ask, Answer> => ({
    ...of,
    async run(query, asks, lockMs) {
      const answers = await of.run(query, asks, lockMs)
      if (asks.some(({ isInDoubt }) => isInDoubt)) await write(query, sql.confirm, lockMs, [])
      return answers
    },
  })
  return {
    insert: confirmed(insertsOf(sql, write)),
    replace: confirmed(replacesOf(sql, write)),
    remove: confirmed(removalsOf(sql, write)),
    get: readOf('get', sql.get),
    history: readOf('history', sql.history),
  }
}

type Write = (query: Query, text: string, lockMs: number, lists: unknown[]) => Promise<Fields | undefined>

function insertsOf(sql: Statements, write: Write): Groups['insert'] {
  return {
    kind: 'insert',
    isRead: false,
    marksOf: ({ row }) => [row.key_id, `${String(row.name_id)} ${String(row.subject_id)}`],
    sizeOf: ({ row }) => row.entry.length,
    async run(query, asks, lockMs) {
      const rows = asks.map(({ ask }) => ask.row)
      const seen = asks.map(({ ask }) => ask.seen)
      const lists = listsOf(rows)
      if (seen.length === 1 && seen[0] === '' && (await write(query, sql.insertOne, lockMs, firstsOf(lists))))
        return [null]
      const answer = await write(query, sql.insert, lockMs, [...lists, seen])
      const done = listed(answer?.['keys'])
      const others = rows.filter((row) => !done.has(row.key_id))
      const found = others.length > 0 ? await foundOf(query, sql, others) : new Map<string, Fields[]>()
      return asks.map(({ ask: { row }, isInDoubt }) => {
        if (done.has(row.key_id)) return null
        const there = found.get(row.key_id) ?? []
        // If the stored text is exactly ours, this call wrote it before its answer was lost.
        return isInDoubt && holds(there, row) ? null : there
      })
    },
  }
}

function replacesOf(sql: Statements, write: Write): Groups['replace'] {
  return {
    kind: 'replace',
    isRead: false,
    marksOf: (row) => [row.key_id],
    sizeOf: (row) => row.entry.length,
    async run(query, asks, lockMs) {
      const rows = asks.map(({ ask }) => ask)
      const lists = changesOf(rows)
      if (rows.length === 1 && (await write(query, sql.replaceOne, lockMs, firstsOf(lists)))) return [true]
      const answer = await write(query, sql.replace, lockMs, lists)
      const done = listed(answer?.['keys'])
      const doubtful = asks.filter(({ ask, isInDoubt }) => isInDoubt && !done.has(ask.key_id))
      const ids = doubtful.map(({ ask }) => ask.key_id)
      const there = ids.length > 0 ? await rowsById(query, sql.get, ids) : undefined
      return rows.map((row) => done.has(row.key_id) || holds(there?.get(row.key_id) ?? [], row))
    },
  }
}

function removalsOf(sql: Statements, write: Write): Groups['remove'] {
  return {
    kind: 'remove',
    isRead: false,
    marksOf: ({ entries }) => entries.map(keyIdOf),
    sizeOf: ({ entries }) => entries.length * 100,
    async run(query, asks, lockMs) {
      const items = asks.flatMap(({ ask }, task) => ask.entries.map((entry) => ({ task, entry })))
      const answer = await write(query, sql.remove, lockMs, [
        items.map(({ task }) => task),
        items.map(({ entry }) => keyIdOf(entry)),
        items.map(({ entry }) => entry.version),
        items.map(({ entry }) => kindIdOf(entry.kind)),
      ])
      const done = listed(answer?.['done'])
      const answers: boolean[] = []
      for (const [task, { ask, isInDoubt }] of asks.entries()) {
        const isDone = done.has(String(task))
        // If none of the entries is left, this call or an equal one has removed them.
        answers.push(isDone || (isInDoubt && (await rowsById(query, sql.get, ask.entries.map(keyIdOf))).size === 0))
      }
      return answers
    },
  }
}

function firstsOf(lists: readonly (readonly unknown[])[]): unknown[] {
  return lists.map(([value]) => value)
}

function listed(value: unknown): ReadonlySet<string> {
  return new Set(typeof value === 'string' ? value.split(',') : [])
}

function holds(there: readonly Fields[], row: Change): boolean {
  return there.some(({ entry }) => entry === row.entry)
}

function readOf(kind: string, text: string): Shared<string, readonly Fields[]> {
  return {
    kind,
    isRead: true,
    marksOf: () => [],
    sizeOf: () => 0,
    async run(query, asks) {
      const rows = await rowsById(query, text, [...new Set(asks.map(({ ask }) => ask))])
      return asks.map(({ ask }) => rows.get(ask) ?? [])
    },
  }
}

export async function rowsById(query: Query, text: string, ids: readonly string[]): Promise<Map<string, Fields[]>> {
  return gathered(await query(text, [ids]))
}

export async function foundOf(query: Query, sql: Statements, rows: readonly Row[]): Promise<Map<string, Fields[]>> {
  return gathered(await query(sql.found, listsOf(rows, ['key_id', 'name_id', 'subject_id'])))
}

function gathered(rows: readonly Fields[]): Map<string, Fields[]> {
  const byId = new Map<string, Fields[]>()
  for (const row of rows) {
    const id = String(row['for_id'])
    byId.set(id, [...(byId.get(id) ?? []), row])
  }
  return byId
}
