/** Two tabs share one journal in real browsers. Iframes act as the tabs: each has its own globals and lock owner. */
import { createFakeApi } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { casesOfRun, isFull } from '../../support/length.ts'
import { engines, enginesOfRun } from '../../support/browsers.ts'
import { openRealBrowser } from '../../support/real-browser.ts'
import type { Page } from '../../support/real-browser.ts'

const COUNT = isFull ? 50 : 15

/** Runs in the page: leaves charges pending, by charging without credentials. */
async function leavePending(page: Page, count: number): Promise<string[]> {
  const { createBillingClient } = await page.billonce()
  const billing = createBillingClient({
    baseUrl: location.origin,
    scope: 'org_42/test',
    credentials: () => {
      throw new Error('signed out')
    },
  })
  const statuses: string[] = []
  for (let number = 1; number <= count; number += 1) {
    const outcome = await billing.charge({ amount: number, currency: 'eur' }, { operationId: `order-${number}` })
    statuses.push(outcome.status)
  }
  await billing.close()
  return statuses
}

/** Runs in the page: resumes in two frames at once, each with its own copy of the library. */
async function resumeInTwoFrames(_page: Page, withLocks: boolean) {
  const frames = await Promise.all(
    [1, 2].map(async () => {
      const frame = document.createElement('iframe')
      frame.srcdoc = '<!doctype html><title>tab</title>'
      const loaded = new Promise((resolve) => frame.addEventListener('load', resolve, { once: true }))
      document.body.append(frame)
      await loaded
      return frame.contentWindow as unknown as { eval: (code: string) => Promise<unknown> }
    }),
  )
  const code = `(async () => {
    if (!${withLocks}) Object.defineProperty(navigator, 'locks', { value: undefined })
    const { createBillingClient } = await import('${location.origin}/billonce.js')
    const billing = createBillingClient({ baseUrl: '${location.origin}', scope: 'org_42/test', credentials: { authorization: 'Bearer t' } })
    const summary = await billing.resume()
    await billing.close()
    return { total: summary.total, succeeded: summary.succeeded, waiting: summary.waiting, failed: summary.failed }
  })()`
  return await Promise.all(frames.map((frame) => frame.eval(code)))
}

describe.each(engines)('%s', (engine) => {
  test.each(enginesOfRun.includes(engine) ? casesOfRun([true, false]) : [true])(
    'sends pending charges once each when two tabs resume together (Web Locks: %s)',
    async (withLocks) => {
      await using browser = await openRealBrowser(engine)
      const fakeApi = createFakeApi()
      browser.handle('/v1/', (request) => fakeApi.fetch(request))
      expect(new Set(await browser.run(leavePending, COUNT))).toEqual(new Set(['deferred']))
      expect(fakeApi.ledger.requests).toHaveLength(0)

      const summaries = (await browser.run(resumeInTwoFrames, withLocks)) as {
        total: number
        succeeded: number
        failed: number
      }[]
      expect(summaries.map(({ failed }) => failed)).toEqual([0, 0])
      expect(fakeApi.ledger.effects).toHaveLength(COUNT)
      const { requests } = fakeApi.ledger
      expect(new Set(requests.map((request) => request.key)).size).toBe(COUNT)
      expect(new Set(requests.map((request) => `${request.key} ${request.body}`)).size).toBe(COUNT)
      // The lease is taken in the same transaction that starts the attempt, so each entry has one sender.
      expect(requests).toHaveLength(COUNT)
      // Each tab also counts the charges that the other one delivered.
      expect(summaries.every(({ succeeded, total }) => succeeded === total)).toBe(true)
    },
  )
})
