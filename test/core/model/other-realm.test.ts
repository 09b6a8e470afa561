import { expect, test } from 'vitest'
import { createForeignDate } from '../../support/other-realm.ts'
import { settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

test('sends a Date from another realm as occurredAt and in metadata', async () => {
  const { billing, fakeApi } = setUp()
  const at = createForeignDate(Date.now())
  await settled(
    billing.recordUsage({ meter: 'pages', quantity: 2, occurredAt: at, metadata: { at } }, { operationId: 'job-1' }),
  )

  const iso = at.toISOString()
  expect(fakeApi.ledger.effects).toMatchObject([{ params: { occurredAt: iso, metadata: { at: iso } } }])
})
