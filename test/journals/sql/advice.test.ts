/** Each test breaks a `sqlJournal` with a paid and a waiting order, and follows the section that the error names. */
import { copyFileSync, writeFileSync } from 'node:fs'
import { DatabaseSync } from 'node:sqlite'
import { sqlJournal } from 'billonce/stores/sql'
import { afterEach, beforeEach, expect, test } from 'vitest'
import { temporaryFolder } from '../../cli/cli.ts'
import { copyNewOperations, expectRepairAdvice, RepairShop } from '../../support/repair-shop.ts'

const ORDERS = ['paid', 'waiting']

let folder: ReturnType<typeof temporaryFolder>
let database: DatabaseSync
let shop: RepairShop

function connect(): DatabaseSync {
  const connection = new DatabaseSync(folder.file('app.db'))
  connection.exec('PRAGMA synchronous = OFF')
  return connection
}

const open = (on = database) =>
  sqlJournal({
    all: async (sql, values) => on.prepare(sql).all(...values),
    run: async (sql, values) => Number(on.prepare(sql).run(...values).changes),
  })

beforeEach(async () => {
  folder = temporaryFolder()
  database = connect()

  shop = new RepairShop(open)
  await shop.pay('paid')
  await shop.queue('waiting')
})
afterEach(() => {
  database.close()
  folder.remove()
})

test.each([
  ['table', 'billonce_entries RENAME TO renamed', 'renamed RENAME TO billonce_entries'],
  ['column', 'billonce_entries RENAME entry TO renamed', 'billonce_entries RENAME renamed TO entry'],
])('a renamed %s is moved back', async (_name, rename, moveBack) => {
  database.exec(`ALTER TABLE ${rename}`)
  await expectRepairAdvice(shop.pay('paid'))

  database.exec(`ALTER TABLE ${moveBack}`)
  await shop.expectBilledOnce(ORDERS)
})

test.each([
  ['INDEX', 'billonce_open'],
  ['TABLE', 'billonce_forgotten'],
])('the dropped %s %s is restored alone', async (type, name) => {
  const backup = database.prepare('SELECT sql FROM sqlite_master WHERE name = ?').get(name)
  database.exec(`DROP ${type} ${name}`)
  await expectRepairAdvice(Promise.all([open().countOpen(), open().knowsSinceMs('charge')]))

  database.exec(String(backup?.['sql']))
  await shop.expectBilledOnce(ORDERS)
})

test.each([
  ['dropped', () => database.exec('DROP TABLE billonce_entries')],
  ['corrupted', () => writeFileSync(folder.file('app.db'), 'x'.repeat(4096))],
])('%s entries are restored, and the waiting writes are looked up', async (_name, destroy) => {
  await shop.queue('paid-since')
  copyFileSync(folder.file('app.db'), folder.file('backup.db'))
  await shop.pay('paid-since')

  destroy()
  await expectRepairAdvice(shop.pay('paid'))

  database.close()
  copyFileSync(folder.file('backup.db'), folder.file('app.db'))
  database = connect()
  await shop.recordBilled()
  await shop.expectBilledOnce([...ORDERS, 'paid-since'], ['paid-since'])
})

test('the new operations of a journal that a restart has created are copied', async () => {
  const created = open(new DatabaseSync(':memory:'))
  for (const order of ['paid', 'new']) await shop.queue(order, created)

  expect(await copyNewOperations(created, open())).toMatchObject([{ operationId: 'paid', state: 'pending' }])
  await shop.expectBilledOnce([...ORDERS, 'new'])
})
