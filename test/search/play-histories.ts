/** Turns the histories into tests, for one journal. */
import type { JournalStore } from 'billonce/extend'
import { describe, test } from 'vitest'
import { hasReleases } from '../support/releases.ts'
import { HISTORIES } from './histories.ts'
import type { History } from './histories.ts'
import { openShop, Shop } from './shop.ts'
import type { ShopOptions } from './shop.ts'
import { DRIVERS } from './workers.ts'
import type { Driver } from './workers.ts'

/** The tag of a test, or `undefined` for the default run. */
type ChooseTag = (history: History, driver: Driver) => 'full' | 'long' | undefined

export function testHistories(openJournal: () => JournalStore, chooseTag: ChooseTag): void {
  describe.each(Object.keys(DRIVERS) as Driver[])('driven by %s', (driver) => {
    for (const history of HISTORIES)
      testHistory(history, chooseTag(history, driver), () => ({ driver, journal: openJournal() }))
  })
}

export function testHistory(history: History, tag: ReturnType<ChooseTag>, getOptions: () => ShopOptions): void {
  const { name, client, scopes, write, isFirstSale, needsOldRelease, play, end } = history

  // oxlint-disable-next-line vitest/valid-title -- each history has its own tag, which `test.for` cannot set
  test(name, { tags: tag ?? [], skip: needsOldRelease === true && !hasReleases() }, async () => {
    const options = { ...getOptions(), client, scopes, write }
    const shop = isFirstSale ? new Shop(options) : await openShop(options)

    await play(shop)

    await shop.expectEnd(end)
  })
}
