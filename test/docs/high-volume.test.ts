/** Runs the counter and the batch format that docs/high-volume.md shows. */
import { compileFunction } from 'node:vm'
import { createBillingClient, memoryJournal } from 'billonce'
import { buildbase } from 'billonce/buildbase'
import { meter } from 'billonce/meter'
import { createFakeApi } from 'billonce/testing'
import { expect, onTestFinished, test } from 'vitest'
import { blocksOf, textOf } from './markdown.ts'
import { runBlock } from './run-block.ts'

const PAGE = 'docs/high-volume.md'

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
