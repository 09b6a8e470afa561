/** `isOwed` in the config module of the command line. */
import { writeFileSync } from 'node:fs'
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi, status } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { expect, onTestFinished, test } from 'vitest'
import { fastTmpdir } from '../support/fast-tmpdir.ts'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { casesOfRun } from '../support/length.ts'
import { billonce, jsonLines, temporaryFolder } from './cli.ts'

inlineSqliteThread()

/** A journal with the charges `open` and `void`, which have each got this status twice. */
async function setUp(code: number) {
  const folder = temporaryFolder(fastTmpdir())
  const fakeApi = createFakeApi({ faults: [status(code)] })
  const server = await startServer(fakeApi)
  onTestFinished(async () => {
    await server.close()
    folder.remove()
  })

  const path = folder.file('journal.sqlite')
  const journal = sqliteJournal({ path })
  const retry = { maxAttempts: 2, baseDelayMs: 1 }
  const billing = createBillingClient({ baseUrl: server.url, scope: 'shop/live', journal, retry })
  for (const operationId of ['open', 'void'])
    await billing.charge({ amount: 450, currency: 'eur', description: operationId }, { operationId })
  await billing.close()
  await journal.close()
  fakeApi.faults.clear()

  return {
    run: (...args: string[]) => billonce([...args, '--journal', path]),
    writeConfig: (scope: string, isOwed = "({ operationId }) => operationId === 'open'"): string[] => {
      const file = folder.file('config.mjs')
      writeFileSync(file, `export default { scope: '${scope}', isOwed: ${isOwed} }`)
      return ['--config', file]
    },
    listCharged: () => fakeApi.ledger.effects.map(({ params }) => params['description']),
  }
}

test.each(
  casesOfRun([
    [429, 'canceled'],
    [502, 'unknown'],
  ]),
)('resume does not charge a void invoice after a %i, and leaves it %s', async (code, state) => {
  const { run, writeConfig, listCharged } = await setUp(code)

  const { stdout } = await run('resume', '--json', ...writeConfig('shop/live'))

  expect(jsonLines(stdout)).toMatchObject([{ succeeded: 1, [state]: 1 }])
  expect(listCharged()).toEqual(['open'])
  expect((await run('show', 'charge:void')).stdout).toContain('isOwed has returned false')
})

test('does not ask the function of another scope, which would cancel every charge', async () => {
  const { run, writeConfig, listCharged } = await setUp(429)

  await run(
    'resume',
    '--scope',
    'shop/live',
    '--header',
    'authorization: Bearer live',
    ...writeConfig('shop/test', '() => false'),
  )

  expect(listCharged()).toHaveLength(2)
})

test('alerts names isOwed if a charge waits for it', async () => {
  const { run, writeConfig, listCharged } = await setUp(429)

  const resumed = await run('resume', ...writeConfig('shop/live', '() => undefined'))

  expect(resumed.code).toBe(1)
  expect(listCharged()).toEqual([])
  expect((await run('alerts', '--older-than', '0s')).stdout).toMatch(/Fix\s+the\s+isOwed\s+option/)
})
