/** The journal records which callbacks a scope has. That record is no operation of the shop. */
import { sqliteJournal } from 'billonce/stores/sqlite'
import { expect, onTestFinished, test } from 'vitest'
import { billonce, jsonLines, temporaryFolder } from '../../../cli/cli.ts'
import { casesOfRun } from '../../../support/length.ts'
import { chairs, openShop } from '../shop.ts'

test.each(
  casesOfRun([
    ['list', '--json'],
    ['export', '--format', 'json'],
  ]),
)('billonce %s shows the order but not the internal record of callbacks', { timeout: 60_000 }, async (...command) => {
  const folder = temporaryFolder()
  const path = folder.file('journal.sqlite')
  const shop = openShop({ journal: sqliteJournal({ path }) })
  onTestFinished(async () => {
    await shop.journal.close()
    folder.remove()
  })

  await shop.payments.charge('order-991', { ...chairs, paymentMethod: 'pm_card_visa' })
  expect((await shop.journal.list({}, 10)).entries.length).toBeGreaterThan(1)

  const { stdout } = await billonce([...command, '-j', path])
  expect(jsonLines(stdout)).toEqual([expect.objectContaining({ kind: 'stripe-payment' })])
})
