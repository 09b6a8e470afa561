/** Runs the counter and the batch format that docs/guides/worker/high-volume.md shows. */
import { compileFunction } from 'node:vm'
import { createBillingClient, memoryJournal } from 'billonce'
import { buildbase } from 'billonce/buildbase'
import { meter } from 'billonce/meter'
import { createFakeApi, status } from 'billonce/testing'
import { describe, expect, onTestFinished, test } from 'vitest'
import { MINUTE_MS } from '../../src/core/util/time.ts'
import { advanceTime, settled, virtualTime } from '../support/world.ts'
import { blocksOf, textOf } from './markdown.ts'
import { runBlock } from './run-block.ts'

const PAGE = 'docs/guides/worker/high-volume.md'

test('the test kit’s fake server speaks the documented batch format', async () => {
  const [block] = blocksOf(textOf(PAGE), 'text')
  const [request = '', body = '', , , ...responseLines] = block?.code.split('\n') ?? []
  const { fetch } = createFakeApi()
  const response = await fetch(`https://api.test/${request.slice('POST '.length)}`, { method: 'POST', body })
  expect(await response.json()).toMatchObject(JSON.parse(responseLines.join('')) as object)
})

test('no block redeclares a variable of CommonJS', () => {
  const reserved = ['exports', 'require', 'module', '__filename', '__dirname']
  const blocks = blocksOf(textOf(PAGE), 'ts')
  expect(blocks).not.toHaveLength(0)

  for (const { code } of blocks) {
    const body = code.replaceAll(/^(?:import .*$|await )/gm, '')
    expect(() => compileFunction(body, reserved)).not.toThrow()
  }
})

test('at BuildBase, the counter throws unless `dated` is left out', async () => {
  const sent: unknown[] = []
  const billing = createBillingClient({
    baseUrl: 'https://api.test',
    scope: 'shop/test',
    journal: memoryJournal(),
    dialect: buildbase(),
    async fetch(input, init) {
      sent.push(await new Request(input, init).json())
      return Response.json({ used: 1, consumed: 1 })
    },
  })
  onTestFinished(() => billing.close())

  await expect(runBlock(PAGE, 'meter(billing', { billing, meter }, 'undefined')).rejects.toThrow('by its arrival')

  const counter = meter(billing, 'exports', { customer: 'cus_1' })
  await counter.add()
  await counter.flush()
  await billing.resume()
  expect(sent).toMatchObject([{ quantity: 1 }])
})

describe("a counter's script whose sum is left waiting (rule 3)", () => {
  virtualTime()

  test.for([
    ['bills it once with a later resume()', false, 1],
    ['bills it twice if its add() calls are rerun', true, 2],
  ] as const)('%s', async ([, addsAgain, effects]) => {
    const { fetch, ledger } = createFakeApi({ faults: [status(401, { times: 1 })] })
    const journal = memoryJournal()
    async function runScript(adds: boolean) {
      const billing = createBillingClient({ baseUrl: 'https://api.test', scope: 'shop/test', journal, fetch })
      if (adds) await runBlock(PAGE, 'meter(billing', { billing, meter }, 'await counter.flush()')
      const summary = await billing.resume()
      await billing.close()
      return summary
    }

    expect(await settled(runScript(true))).toMatchObject({ waiting: 1 })
    expect(ledger.effects).toHaveLength(0)

    await advanceTime(10 * MINUTE_MS)
    expect(await settled(runScript(addsAgain))).toMatchObject({ waiting: 0 })
    expect(ledger.effects).toHaveLength(effects)
  })
})
