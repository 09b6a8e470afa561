/** A database written by an earlier version still gives the same results. test/released shows how it was written. */
import { indexedDbJournal } from 'billonce/stores/indexeddb'
import { expect, test } from 'vitest'
import expected from './data/expected.json' with { type: 'json' }
import json from './data/indexeddb.json' with { type: 'json' }
import { reportOf } from './operations.ts'
import { newName, openJournal, openRaw } from '../journals/indexeddb/support.ts'

const stored = json as unknown as {
  readonly version: number
  readonly stores: readonly {
    readonly name: string
    readonly indexes: readonly (readonly [name: string, keyPath: string | string[]])[]
    readonly rows: readonly (readonly [key: string, row: object])[]
  }[]
}

/** Recreates the earlier version's database. */
async function restore(): Promise<string> {
  const name = newName()
  const database = await openRaw(name, stored.version, ({ result }) => {
    for (const { name: storeName, indexes, rows } of stored.stores) {
      const store = result.createObjectStore(storeName)
      for (const [index, keyPath] of indexes) store.createIndex(index, keyPath)
      for (const [key, row] of rows) store.put(row, key)
    }
  })
  database.close()
  return name
}

test('reads, sends and resolves the entries of an earlier IndexedDB database as before', async () => {
  expect(await reportOf(openJournal(await restore()))).toMatchObject(expected.operations)
})

test('a newer version may add an index, if it raises the version by 1000', async () => {
  const name = await restore()
  const open = indexedDbJournal({ name })
  const count = await open.countOpen()
  const newer = await openRaw(name, stored.version + 1000, ({ transaction }) => {
    transaction?.objectStore('entries').createIndex('added', 'added')
  })
  expect(newer.version).toBe(1001)
  expect(await open.countOpen()).toEqual(count)
  await open.close()
  expect(await reportOf(openJournal(name))).toMatchObject(expected.operations)
})
