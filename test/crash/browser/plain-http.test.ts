/**
 * A page served over plain HTTP, such as a point of sale on a shop's LAN, has no Web Locks, `randomUUID` or
 * `crypto.subtle`. The tests get such an insecure context by serving the page from a non-loopback IP address.
 */
// @module-tag full
import { networkInterfaces } from 'node:os'
import { createFakeApi, delay, stall } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { enginesOfRun } from '../../support/browsers.ts'
import { openRealBrowser } from '../../support/real-browser.ts'
import type { Page } from '../../support/real-browser.ts'
import { openTab } from '../../support/tab.ts'

const address = Object.values(networkInterfaces())
  .flatMap((addresses) => addresses ?? [])
  .find(({ family, internal }) => family === 'IPv4' && !internal)?.address

/** Runs in a page or tab. */
async function charge(page: Page, { operationId, deadlineMs }: { operationId: string; deadlineMs?: number }) {
  const { createBillingClient } = await page.billonce()
  const billing = createBillingClient({ baseUrl: location.origin, scope: 'org_42/test', credentials: {} })
  const outcome = await billing.charge({ amount: 5000, currency: 'usd' }, { operationId, deadlineMs })
  const { status, source, attempts, durable } = outcome
  return { status, source, attempts, durable }
}

// A machine without a network interface has no non-loopback address.
describe.skipIf(address === undefined).each(enginesOfRun)('%s', (engine) => {
  test('charges once from two tabs in an insecure context', async () => {
    await using browser = await openRealBrowser(engine, [], address)
    const fakeApi = createFakeApi({ faults: [delay(1000, { attempt: 1 })] })
    browser.handle('/v1/', (request) => fakeApi.fetch(request))

    expect(
      await browser.run(() => ({
        isSecureContext,
        has: ['locks' in navigator, 'randomUUID' in crypto, 'subtle' in crypto],
      })),
    ).toEqual({ isSecureContext: false, has: [false, false, false] })

    const [one, two] = [await openTab(browser), await openTab(browser)]
    await one.begin(charge, { operationId: 'order-1' })
    await two.begin(charge, { operationId: 'order-1' })
    const told = [
      await one.end<{ status: string; source: string }>(),
      await two.end<{ status: string; source: string }>(),
    ]
    expect(told.map(({ status }) => status)).toEqual(['succeeded', 'succeeded'])
    expect(told.map(({ source }) => source).toSorted()).toEqual(['journal', 'receiver'])
    expect(fakeApi.ledger.requests).toHaveLength(1)
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('in an insecure context, retries after a kill only once the lease has expired', async () => {
    await using browser = await openRealBrowser(engine, [], address)
    const fakeApi = createFakeApi({ faults: [stall({ attempt: 1 })] })
    browser.handle('/v1/', (request) => fakeApi.fetch(request))
    void browser.run(charge, { operationId: 'order-1' }).catch(() => {})

    await expect.poll(() => fakeApi.ledger.effects.length, { timeout: 20_000 }).toBe(1)

    await browser.relaunch()
    // Without Web Locks, the new page cannot detect that the old one is gone, so it must wait for the lease to expire.
    expect(await browser.run(charge, { operationId: 'order-1', deadlineMs: 2000 })).toMatchObject({ status: 'unknown' })
    expect(fakeApi.ledger.requests).toHaveLength(1)

    await browser.run(() => {
      const real = Date.now
      Date.now = () => real() + 180_000
    })
    expect(await browser.run(charge, { operationId: 'order-1' })).toMatchObject({ status: 'succeeded', attempts: 2 })
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expect(new Set(fakeApi.ledger.requests.map(({ key, body }) => `${key} ${body}`)).size).toBe(1)
  })
})
