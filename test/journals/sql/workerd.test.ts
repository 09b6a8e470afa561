/** `sqlJournal` inside real workerd. */
// @module-tag full
import { storeSuite } from 'billonce/testing'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { bundleWorker, startWorker } from '../../support/workerd.ts'
import type { Worker } from '../../support/workerd.ts'

let worker: Worker
beforeAll(async () => {
  const script = await bundleWorker(
    "export { worker as default, SuiteObject } from './test/journals/programs/sql-worker.ts'",
  )
  worker = await startWorker(script, { durableObject: 'SuiteObject' })
}, 60_000)
afterAll(() => worker.dispose())

const names = storeSuite(() => expect.fail('The cases run in the Worker.')).map(({ name }) => name)
const readText = async (path: string): Promise<string> => await (await worker.fetch(path)).text()

describe('in a Durable Object', () => {
  test.each(names)('%s', async (name) => {
    expect(await readText(`/object?case=${encodeURIComponent(name)}`)).toBe('passed')
  })
})

describe('on D1', () => {
  test.each(names)('%s', { tags: ['long'] }, async (name) => {
    expect(await readText(`/d1?case=${encodeURIComponent(name)}`)).toBe('passed')
  })

  test('rejects a session, which may read from a replica', async () => {
    expect(await readText('/session')).toMatch(/^InvalidInputError.*session/)
  })

  test.each([
    ['succeeded', []],
    ['unknown', ['countOpen']],
    ['pending', ['countOpen']],
  ])('2,000 %s entries are scanned by no call except %j', async (state, allowed) => {
    const counts = JSON.parse(await readText(`/scanned?${state}`)) as Record<string, number>
    expect(Object.keys(counts).filter((name) => Number(counts[name]) > 50)).toEqual(allowed)
  })
})
