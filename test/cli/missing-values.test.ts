/** An option whose value is missing must not take the next flag for it. */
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
  ['retry --all rejected --by ana --why --dry-run', '--why'],
  ['retry --all rejected --why fixed --by --dry-run', '--by'],
  ['retry --all rejected --by ana --why --dryRun', '--why'],
  ['retry --all rejected --by ana --why --json --dry-run', '--why'],
  ['retry --all rejected --by ana --why --scope=org_1', '--why'],
  ['retry --all rejected --by ana --why -y', '--why'],
  ['retry --all rejected --by ana --why -h', '--why'],
  ['retry --all rejected --by ana --why --help', '--why'],
  ['acknowledge --all unknown --by ana --why --dry-run', '--why'],
  ['webhooks dismiss stripe evt_1 --by ana --why --dry-run', '--why'],
  ['prune --scope --dry-run', '--scope'],
  ['list --customer --json', '--customer'],
  ['export -o --bom', '--output'],
  ['--schema --json list', '--schema'],
])('rejects %s', async (line, option) => {
  const { code, stderr } = await run(line)
  expect(code).toBe(2)
  expect(stderr).toContain(`${option} needs a value`)
})

test('does not print the value of the flag that follows', async () => {
  expect((await run('resume --scope --header=authorization:secret')).stderr).not.toContain('secret')
})

test.each([
  ['--why', '--dry-run showed 3 writes'],
  ['--why', '-5 was wrong'],
  ['--why', '--legacy'],
  ['--why', '-y'],
  ['--why=--dry-run'],
])('accepts a value that starts with a hyphen: %s %s', async (...why) => {
  expect(await run('evidence order-declined --not-applied --by ana', ...why)).toMatchObject({ code: 0 })
  const [shown] = jsonLines((await run('show order-declined --json')).stdout)
  expect(shown?.['evidence']).toContainEqual(expect.objectContaining({ why: why.at(-1)?.replace('--why=', '') }))
})
