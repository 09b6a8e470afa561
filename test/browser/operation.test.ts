import { getActionUrl } from 'billonce'
import { createOperationStore } from 'billonce/browser'
import { expect, test } from 'vitest'
import { coffee, quiet, settled, setUp, virtualTime } from '../support/world.ts'
import { fakeBrowser } from './checkout-page.ts'

virtualTime()
fakeBrowser()

const order = { operationId: 'order-1' }

test('an operation store calls its listener at once, and shares its state with other stores', async () => {
  const { billing, receiver } = setUp()
  const phases: string[] = []
  const unsubscribe = createOperationStore(billing, 'charge', order).subscribe(({ phase }) => phases.push(phase))
  expect(phases).toEqual(['idle'])
  await quiet()
  const { start, getState } = createOperationStore(billing, 'charge', order)
  await settled(Promise.all([start(coffee), start(coffee)]))
  expect(getState()).toMatchObject({ phase: 'known', outcome: { status: 'succeeded' } })
  expect([...new Set(phases)]).toEqual(['idle', 'working', 'known'])
  expect(receiver.ledger.effects).toHaveLength(1)
  unsubscribe()
})

test.each([
  [{ url: 'https://bank.example/3ds' }, 'https://bank.example/3ds'],
  [{ url: 'javascript:alert(1)' }, undefined],
  [{ url: 5 }, undefined],
  [{}, undefined],
])('getActionUrl reads the next action %j', async (nextAction, url) => {
  const { billing } = setUp({ receiver: { paymentMethods: { pm_card: { status: 'requires_action', nextAction } } } })
  expect(getActionUrl(await settled(billing.charge(coffee, order)))).toBe(url)
})
