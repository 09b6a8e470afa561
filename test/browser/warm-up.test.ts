/** The first payment store of a page pays a dummy order. This file has one test, because that happens only once. */
import { memoryJournal } from 'billonce'
import { expect, test, vi } from 'vitest'
import { openShop } from '../backend/stripe/shop.ts'
import { interceptJournal } from '../core/delivery/fault-injection.ts'
import { pass, virtualTime } from '../support/world.ts'
import { fakeBrowser, openTab } from './checkout-page.ts'

virtualTime()
fakeBrowser()

test('warms up without sending, storing or logging anything, and leaves no timer', async () => {
  const unused = [vi.spyOn(globalThis, 'fetch'), vi.spyOn(console, 'error'), vi.spyOn(console, 'warn')]
  const channel = { addEventListener() {}, postMessage: vi.fn(), close() {} }
  vi.stubGlobal('BroadcastChannel', function () {
    return channel
  })
  const methods = new Set<string>()
  const journal = interceptJournal(memoryJournal(), (call, run) => (methods.add(call.method), run()))
  const tab = openTab(openShop(), { journal })
  await pass(1000)

  // Only a payment posts to other tabs, so this shows that the dummy has run.
  expect(channel.postMessage).toHaveBeenCalled()
  expect(tab.requests.map(({ method }) => method)).toEqual(['GET'])
  expect([...methods]).toEqual(['history'])
  for (const spy of unused) expect(spy).not.toHaveBeenCalled()
  tab.close()
  await pass(1)
  expect(vi.getTimerCount()).toBe(0)
})
