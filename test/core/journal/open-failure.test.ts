import { tmpdir } from 'node:os'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { expect, test } from 'vitest'
import { coffee, setUp } from '../../support/world.ts'

test('does not say that an operation may be stored in a journal that never opened', async () => {
  const journal = sqliteJournal({ path: tmpdir() })

  const charging = setUp({ journal }).billing.charge(coffee, { operationId: 'order-1' })

  await expect(charging).rejects.toThrow(/is a folder.*This call sent nothing\.$/)
  await journal.close()
})
