/** Cron runs a command without BILLONCE_JOURNAL, in a folder where a developer has tried billonce out. */
import { writeFileSync } from 'node:fs'
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi } from 'billonce/testing'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { removeTree } from '../support/files.ts'
import { casesOfRun } from '../support/length.ts'
import { coffee } from '../support/world.ts'
import { billonce, temporaryFolder } from './cli.ts'
import type { Folder } from './cli.ts'

const TRIAL = 'was created for trying things out'
let folder: Folder

beforeEach(async () => {
  folder = temporaryFolder()
  vi.spyOn(process, 'cwd').mockReturnValue(folder.path)
  vi.stubEnv('BILLONCE_JOURNAL', undefined)

  const billing = createBillingClient({ baseUrl: 'https://api.test', scope: 'demo', fetch: createFakeApi().fetch })
  await billing.charge(coffee, { operationId: 'order-1' })
  await billing.close()
})
afterEach(() => {
  vi.restoreAllMocks()
  vi.unstubAllEnvs()
  vi.unstubAllGlobals()
  folder.remove()
})

function writeConfig(source: string): string {
  writeFileSync(folder.file('config.cjs'), source)
  return folder.file('config.cjs')
}

test.each(casesOfRun(['alerts', 'resume', 'reconcile', 'prune', 'export', 'backup', 'stats --exit-code']))(
  '%s exits with 3, unless the file is named',
  { tags: 'full' },
  async (command) => {
    const toArgs = (backup: string): string[] => {
      if (command === 'backup') return [command, folder.file(backup)]
      if (command === 'reconcile') return [command, '--config', writeConfig('exports.lookUp = async () => undefined')]
      return command.split(' ')
    }

    const byCron = await billonce(toArgs('first.sqlite'))
    const named = await billonce([...toArgs('second.sqlite'), '--journal', '.billonce/journal.sqlite'])

    expect(byCron).toMatchObject({ code: 3, stderr: expect.stringContaining(TRIAL) })
    expect(byCron.stderr).not.toContain('No alerts')
    expect(named).toMatchObject({ code: 0, stderr: expect.not.stringContaining(TRIAL) })
  },
)

test.each(casesOfRun(['list', 'stats']))('%s shows the entries, with a warning', async (command) => {
  expect(await billonce([command])).toMatchObject({
    code: 0,
    stdout: expect.stringContaining('charge'),
    stderr: expect.stringContaining(TRIAL),
  })
})

test('alerts exits with 3 if the config module falls back to the default file', { tags: 'full' }, async () => {
  vi.stubGlobal('journalOfConfig', sqliteJournal({ path: process.env['BILLONCE_JOURNAL'] }))
  const config = writeConfig('exports.journal = globalThis.journalOfConfig')

  expect(await billonce(['alerts', '--config', config])).toMatchObject({
    code: 3,
    stderr: expect.stringContaining(TRIAL),
  })
})

test('alerts passes on a default file without the mark, as older releases have created it', async () => {
  removeTree(folder.file('.billonce/journal.sqlite.trial'))

  expect(await billonce(['alerts'])).toMatchObject({ code: 0, stderr: 'No alerts.\n' })
})
