import { sqliteJournal } from 'billonce/stores/sqlite'
import { describe, onTestFinished } from 'vitest'
import { temporaryFolder } from '../cli/cli.ts'
import { fastTmpdir } from '../support/fast-tmpdir.ts'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { virtualTime } from '../support/world.ts'
import { testHistories } from './histories.ts'
import { Shop } from './shop.ts'

inlineSqliteThread()

describe('with start()', () => {
  virtualTime()
  testHistories((options) => new Shop(options))
})

describe.each(['fresh', 'client', 'tenants', 'command'] as const)(
  'on SQLite, driven by %s',
  { tags: 'full' },
  (driver) => {
    testHistories((options) => {
      const folder = temporaryFolder(fastTmpdir())
      const journal = sqliteJournal({ path: folder.file('journal.sqlite') })
      onTestFinished(() => journal.close().finally(() => folder.remove()))
      return new Shop({ ...options, driver, journal })
    })
  },
)
