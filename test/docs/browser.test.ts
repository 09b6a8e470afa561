/** Runs the offline recipes of docs/browser.md. */
import * as billonce from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import { listEntries } from 'billonce/admin'
import { createReceiver } from 'billonce/testing'
import ts from 'typescript'
import { expect, onTestFinished, test, vi } from 'vitest'
import { DAY_MS, MINUTE_MS } from '../../src/core/model/time.ts'
import { failWhileOffline, pass, settled, setUp, virtualTime } from '../support/world.ts'
import { blocksOf, textOf } from './markdown.ts'

virtualTime()

/** Runs the block that contains `marker`, with `scope` in place of its imports, and returns the expression `result`. */
async function runBlock<T>(marker: string, scope: object, result: string): Promise<T> {
  const block = blocksOf(textOf('docs/browser.md'), 'ts').find(({ code }) => code.includes(marker))
  const code = ts.transpile(block!.code.replace(/^import .*$/gm, ''), { target: ts.ScriptTarget.ES2022 })
  // oxlint-disable-next-line typescript/no-implied-eval -- the code is the manual's
  const run = new Function(...Object.keys(scope), `return (async () => {${code}; return ${result}})()`)
  return (await run(...Object.values(scope))) as T
}

test('the documented client delivers what it recorded during a week offline', async () => {
  onTestFinished(() => void vi.unstubAllGlobals())
  const { fetch, ledger } = createReceiver()
  const device = { journal: billonce.forgetfulJournal(), fetch: failWhileOffline(fetch) }
  const createBillingClient = (options: BillingClientOptions) => billonce.createBillingClient({ ...options, ...device })
  for (let day = 0; day <= 7; day += 1) {
    vi.stubGlobal('navigator', { onLine: day === 7 })
    const billing = await runBlock<BillingClient>('billing.start()', { ...billonce, createBillingClient }, 'billing')
    await pass(MINUTE_MS)
    await settled(billing.close())
    await pass(DAY_MS)
  }
  expect(ledger.effects).toHaveLength(8)
})

test('the documented list sums pending credits and finds rejected ones', async () => {
  const { billing, another } = setUp()
  await settled(billing.consumeCredits({ amount: 1 }, { operationId: 'spent' }))
  await settled(billing.consumeCredits({ amount: 2_000_000 }, { operationId: 'too-much' }))
  const offline = another({ names: 'own', fetch: () => Promise.reject(new TypeError('Failed to fetch')) })
  for (const amount of [20, 300])
    await offline.consumeCredits({ amount }, { operationId: `queued-${amount}`, background: true })
  await settled(offline.close())
  expect(await runBlock('listEntries', { billing, listEntries }, '{ pending, rejected }')).toEqual({
    pending: 320,
    rejected: ['too-much'],
  })
})
