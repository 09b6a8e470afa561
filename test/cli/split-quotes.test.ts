/** cmd on Windows splits a value in single quotes at its spaces, as `run` does here. */
import { afterAll, beforeAll, expect, test } from 'vitest'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { billonce, jsonLines, makeJournal, temporaryFolder } from './cli.ts'
import type { CliResult } from './cli.ts'

inlineSqliteThread()

const folder = temporaryFolder()
const run = (line: string, ...more: string[]): Promise<CliResult> =>
  billonce(['--journal', folder.file('journal.sqlite'), ...line.split(' '), ...more])

beforeAll(() => makeJournal(folder.file('journal.sqlite')))
afterAll(() => folder.remove())

test.each([
  ["--by ana --why 'only order-declined was paid'", '--why'],
  ["--by ana --why='only order-declined was paid'", '--why'],
  ["--by ana --why ' order-declined was paid '", '--why'],
  ["--by ana --why 'it's order-declined -- paid'", '--why'],
  ["--why 'only order-declined was paid' --by ana", '--why'],
  ["order-declined --by 'Ana Silva' --why checked", '--by'],
])('changes nothing after %s', async (flags, flag) => {
  const before = await run('show order-declined --json')
  const { code, stderr } = await run(`evidence --not-applied ${flags}`)

  expect(code).toBe(2)
  expect(stderr).toContain(`The value of ${flag} was split`)
  expect(await run('show order-declined --json')).toEqual(before)
})

test.each(['acknowledge', 'retry', 'cancel --force'])('%s rejects a split reason too', async (command) => {
  expect((await run(`${command} --by ana --why 'not paid'`)).stderr).toContain('was split')
})

test.each(["'til Monday", "'til", "'checked'", "the customers'"])('accepts the reason %s', async (why) => {
  expect(await run('evidence --not-applied --why', why, '--by', "Jones'", 'order-declined')).toMatchObject({ code: 0 })

  const [shown] = jsonLines((await run('show order-declined --json')).stdout)
  expect(shown?.['evidence']).toContainEqual(expect.objectContaining({ why }))
})

test.each([
  ["james'", '--why', "'til"],
  ['--why', "'til Monday", "james'"],
  ['--why', "'checked'", "james'"],
])('looks for an operation ID that ends in a quote: %s %s %s', async (...args) => {
  expect(await run('evidence --not-applied --by ana', ...args)).toMatchObject({ code: 4 })
})

test.each(['acknowledge', 'cancel', 'evidence', 'retry'])('the examples of %s use double quotes', async (command) => {
  const { stdout } = await run(`help ${command}`)
  expect(stdout).toContain('--why "')
  expect(stdout).not.toMatch(/--(?:why|by|header) '/)
})
