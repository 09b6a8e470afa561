/** A printed command starts as the user's did, opens the same journal, and shows no secret. */
import { spawnSync } from 'node:child_process'
import { chmodSync, mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { postgresJournal } from 'billonce/postgres'
import { sqliteJournal } from 'billonce/stores/sqlite'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import manifest from '../../package.json' with { type: 'json' }
import { readInvocation } from '../../src/cli/explain/invocation.ts'
import { installPackage } from '../support/installed-package.ts'
import { casesOfRun } from '../support/length.ts'
import { isWindows } from '../support/platform.ts'
import { newDatabase } from '../support/postgres.ts'
import { billonce, createEnvironment, jsonLines, listPrintedCommands, makeJournal, temporaryFolder } from './cli.ts'
import { inlineSqliteThread } from '../support/inline-thread.ts'

inlineSqliteThread()

const folder = temporaryFolder()
const journal = folder.file('journal.sqlite')
const show = ['show', 'order-recorded', '--journal', journal]

beforeAll(() => makeJournal(journal))
afterAll(() => folder.remove())

test.each(
  casesOfRun([
    ['npm/11.0.0 node/v24.0.0', 'npx billonce evidence'],
    ['pnpm/10.0.0 npm/?', 'pnpm exec billonce evidence'],
    ['yarn/1.22.0 npm/?', 'yarn billonce evidence'],
    ['bun/1.3.0 npm/?', 'node'],
    ['', 'billonce evidence'],
  ]),
)('under "%s", a command starts with %s', async (agent, start) => {
  const { stdout } = await billonce(show, { env: { npm_config_user_agent: agent } })
  expect(stdout).toContain(`\n    ${start} `)
})

test.each([
  'postgresql://ada:secret@db.test/app',
  ' "POSTGRES://db.test/app?password=secret"',
  '/app/postgresql:/ada:secret@db.test/app',
  'price$.sqlite',
])('--journal %s becomes a placeholder', (given) => {
  expect(readInvocation({ script: 'billonce', journal: given }).flags).toEqual(['--journal "<journal>"'])
})

test("BILLONCE_JOURNAL is printed as --journal, unless the config module's journal was opened", async () => {
  const config = folder.file('config.mjs')
  writeFileSync(config, 'export default { journal: configJournal }')
  vi.stubGlobal('configJournal', sqliteJournal({ path: journal }))
  const printCommand = async (...flags: string[]) => {
    const { stdout } = await billonce(['show', 'order-recorded', ...flags], { env: { BILLONCE_JOURNAL: journal } })
    return listPrintedCommands(stdout)[0]
  }

  expect(await printCommand()).toMatch(/"<reason>" --journal /)
  expect(await printCommand('--config', config)).toMatch(/"<reason>" --config /)
})

test('--json has no path of this machine', async () => {
  const [shown] = jsonLines((await billonce([...show, '--json'])).stdout)
  expect(shown?.['nextStep']).toMatch(/billonce evidence .*"<reason>"$/)
})

test.each([
  ['<id>', 'evidence order-recorded --applied --receipt {"id":"<id>"} --by Ada'],
  ['<you>', 'evidence order-recorded --not-applied --by <you>'],
  ['<you>', 'acknowledge order-recorded --by <you>'],
  ['<you>', 'retry order-recorded --dry-run --by <you>'],
  ['<you>', 'cancel order-recorded --force --by <you>'],
  ['<you>', 'webhooks dismiss mail evt_1 --account shop --by <you>'],
])('refuses an unfilled %s in `%s`', async (placeholder, line) => {
  const result = await billonce([...line.split(' '), '--why', 'checked', '--journal', journal])

  expect(result).toMatchObject({ code: 2, stderr: expect.stringContaining(`Replace ${placeholder}`) })
})

describe.skipIf(isWindows)('in a real shell, with the installed package', { tags: 'full' }, () => {
  const bin = folder.file('node_modules/.bin')

  beforeAll(() => {
    const program = join(installPackage(folder.path), manifest.bin.billonce)
    chmodSync(program, 0o755)
    mkdirSync(bin)
    symlinkSync(program, join(bin, 'billonce'))
    symlinkSync(process.execPath, join(bin, 'node'))
    symlinkSync(join(import.meta.dirname, '../../node_modules/pg'), folder.file('node_modules/pg'))
  })

  function paste(input: string, more = {}): string {
    const env = createEnvironment({ npm_config_offline: 'true', ...more })
    const { stdout, stderr } = spawnSync('/bin/sh', { input, cwd: folder.path, env, encoding: 'utf8' })
    return stdout + stderr
  }

  /** Cancels one charge and records another, by the commands that `start` prints. */
  function followSteps(start: string, values: Record<string, string> = {}): void {
    for (const [order, result] of [
      ['order-waiting', 'is now canceled'],
      ['order-recorded', 'is now succeeded'],
    ]) {
      const step = paste(`${start} show ${order}`)
      expect(step).not.toContain('postgres')

      const all: Record<string, string | undefined> = {
        ...values,
        key: /Replace "<key>" with (\S+)/.exec(step)?.[1],
        id: 'ch_7',
        you: 'Ada L',
        reason: 'it is so',
      }
      const [command = step] = listPrintedCommands(step)
      expect(paste(command.replaceAll(/<(\w+)>/g, (_, name: string) => all[name]!))).toContain(result)
    }
  }

  test.each([
    ['my shop', 'npx billonce --journal "my shop/journal.sqlite"'],
    ['our shop', 'BILLONCE_JOURNAL="our shop/journal.sqlite" node_modules/.bin/billonce'],
  ])('the commands run on a journal in "%s" after %s', async (name, start) => {
    await makeJournal(folder.file(`${name}/journal.sqlite`))
    followSteps(start)
  })

  test('the commands run on PostgreSQL, without printing its URL', async () => {
    const server = await newDatabase()
    const pool = new pg.Pool({ connectionString: server.url })
    onTestFinished(() => server.stop())
    onTestFinished(() => pool.end())
    await makeJournal(postgresJournal({ pool, schema: 'shop', prefix: 'pay_' }))

    followSteps(`BILLONCE_JOURNAL=${server.url} npx billonce --schema shop --prefix pay_`, { journal: server.url })
  })

  test('the steps change nothing if all their lines are pasted unfilled', async () => {
    const list = () => billonce(['list', '--json', '--journal', journal])
    const before = await list()
    // The prose is pasted too, and its words must find no other program.
    const onlyBillonce = { PATH: bin }

    const lines = paste('billonce alerts --older-than 0s --journal journal.sqlite', onlyBillonce).split('\n')
    const output = lines.map((line) => paste(line, onlyBillonce)).join('')

    expect(output).toContain('Replace <you>')
    expect(await list()).toEqual(before)
  })
})
