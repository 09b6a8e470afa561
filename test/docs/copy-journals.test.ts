/** Runs the two recipes that move billing records. The server forgets its keys, so only the journal deduplicates. */
import { memoryJournal } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { expect, onTestFinished, test } from 'vitest'
import { temporaryFolder } from '../cli/cli.ts'
import { copyNewOperations, RepairShop } from '../support/repair-shop.ts'
import { coffee, setUp } from '../support/world.ts'
import { runBlock } from './run-block.ts'

/** Both recipes list 200 entries at a time. These fill the first page, so that the others are on the second. */
const FILLERS = Array.from({ length: 200 }, (_, index) => `filler-${index}`)

function createOldFile() {
  const folder = temporaryFolder()
  const path = folder.file('old.sqlite')
  const old = sqliteJournal({ path })
  onTestFinished(() => old.close().then(() => folder.remove()))

  const copyInto = (journal: JournalStore) => {
    const scope = { sqliteJournal, path, journal, console: { log() {} } }
    return runBlock('docs/recipes/copy-entries.md', 'copyEntries', scope, 'copyEntries(path, journal)')
  }
  return { old, copyInto }
}

test(
  'after copyEntries, paid orders are not billed again, and a waiting one is billed once',
  { tags: 'full' },
  async () => {
    const { old, copyInto } = createOldFile()
    const journal = memoryJournal()
    const shop = new RepairShop(() => journal)
    for (const order of [...FILLERS, 'paid']) await shop.pay(order, old)
    await shop.queue('waiting', old)

    await copyInto(journal)
    await shop.resume()
    // A second run must not bring the waiting charge back.
    await copyInto(journal)

    await shop.expectBilledOnce([...FILLERS, 'paid', 'waiting'])
  },
)

test('after copyNewOperations, every order of either journal is billed once', { tags: 'full' }, async () => {
  const [oldJournal, newJournal] = [memoryJournal(), memoryJournal()]
  const shop = new RepairShop(() => oldJournal)
  await shop.pay('paid-in-old')
  for (const order of FILLERS) await shop.pay(order, newJournal)
  for (const order of ['paid-in-old', 'waiting']) await shop.queue(order, newJournal)

  for (const run of ['first run', 'second run']) {
    const inBoth = await copyNewOperations(newJournal, oldJournal)
    expect(inBoth, run).toMatchObject([{ operationId: 'paid-in-old', state: 'pending' }])
  }

  await shop.expectBilledOnce([...FILLERS, 'paid-in-old', 'waiting'])
})

test.each(['copyEntries', 'copyNewOperations'])('after %s, a second card is not charged again', async (name) => {
  const { old: source, copyInto } = createOldFile()
  const target = memoryJournal()
  const { fakeApi, anotherClient } = setUp()
  const pay = async (journal: JournalStore, paymentMethod: string) => {
    const billing = anotherClient({ journal })
    const outcome = await billing.charge({ ...coffee, paymentMethod }, { operationId: 'order-1', tryAgain: true })
    await billing.close()
    return outcome
  }
  expect(await pay(source, 'pm_declined')).toMatchObject({ status: 'rejected' })
  await pay(source, 'pm_card')

  await (name === 'copyEntries' ? copyInto(target) : copyNewOperations(source, target))
  fakeApi.forgetKeys()

  expect(await pay(target, 'pm_card')).toMatchObject({ status: 'succeeded', revision: 2 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})
