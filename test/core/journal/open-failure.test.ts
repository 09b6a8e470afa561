import { tmpdir } from 'node:os'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { expect, test } from 'vitest'
import { defaultJournal } from '../../../src/journals/default-none.ts'
import { coffee, setUp } from '../../support/world.ts'

test('does not say that an operation may be stored in a journal that never opened', { tags: 'full' }, async () => {
  const journal = sqliteJournal({ path: tmpdir() })

  const charging = setUp({ journal }).billing.charge(coffee, { operationId: 'order-1' })

  await expect(charging).rejects.toThrow(/is a folder.*This call sent nothing\.$/)
  await journal.close()
})

test('does not say that an operation may be stored in a runtime without a journal', async () => {
  const charging = setUp({ journal: defaultJournal() }).billing.charge(coffee, { operationId: 'order-1' })

  await expect(charging).rejects.toThrow(/no default journal.*This call sent nothing\.$/)
})
