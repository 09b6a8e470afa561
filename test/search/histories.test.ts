import { memoryJournal } from 'billonce'
import { describe } from 'vitest'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { virtualTime } from '../support/world.ts'
import { HISTORIES } from './histories.ts'
import { testHistories, testHistory } from './play-histories.ts'
import { openSqlite } from './sqlite.ts'

inlineSqliteThread()
virtualTime()

describe('in memory, driven by start()', () => {
  for (const history of HISTORIES)
    testHistory(history, history.dependsOnDriver ? undefined : 'full', () => ({
      driver: 'start()',
      journal: memoryJournal(),
    }))
})

describe.each(['start()', 'tenants.start()'] as const)('in memory, driven by %s without a pause', (driver) => {
  for (const history of HISTORIES.filter(({ dependsOnDriver }) => dependsOnDriver))
    testHistory(history, 'long', () => ({ driver, isContinuous: true }))
})

describe('on SQLite', () => {
  testHistories(
    () => openSqlite().journal,
    ({ dependsOnDriver }, driver) => (driver === 'resume()' || dependsOnDriver ? 'full' : 'long'),
  )
})
