/** How `BILLONCE_JOURNAL` and the `path` option are parsed. */
import { mkdirSync, mkdtempSync, readdirSync, realpathSync, renameSync } from 'node:fs'
import { homedir, tmpdir } from 'node:os'
import { isAbsolute, dirname, join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { readJournalLocation } from '../../../src/cli/journal/open.ts'
import { readLocation } from '../../../src/journals/sqlite/location.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { removeTree } from '../../support/files.ts'
import { isWindows } from '../../support/platform.ts'

let folder = ''
beforeEach(() => {
  folder = realpathSync(mkdtempSync(join(tmpdir(), 'billonce-')))
  vi.spyOn(process, 'cwd').mockReturnValue(folder)
})
afterEach(() => {
  vi.unstubAllEnvs()
  vi.restoreAllMocks()
  removeTree(folder)
})

/** Creates a journal where version 0.1.0 did: at the literal, unparsed value. */
async function leaveJournal(text: string): Promise<void> {
  const path = join(folder, text)
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 })
  const journal = sqliteJournal({ path })
  await journal.insert(sampleEntry(), [])
  await journal.close()
}

describe('parsing the journal path', () => {
  test.each([
    ['/var/lib/shop/billing.sqlite', '/var/lib/shop/billing.sqlite'],
    ['"/var/lib/shop/billing.sqlite"', '/var/lib/shop/billing.sqlite'],
    [" '/var/lib/my shop/billing.sqlite'\r\n", '/var/lib/my shop/billing.sqlite'],
    ['~/billing.sqlite', join(homedir(), 'billing.sqlite')],
    ['"${HOME}/billing.sqlite"', join(homedir(), 'billing.sqlite')],
    [pathToFileURL('/var/lib/my shop/billing.sqlite').href, resolve('/var/lib/my shop/billing.sqlite')],
    ['./~/billing.sqlite', '~/billing.sqlite'],
    ['file:./billing.sqlite', 'billing.sqlite'],
    ['billing~1.sqlite', 'billing~1.sqlite'],
    ['""', '.billonce/journal.sqlite'],
  ])('resolves %j to %j', (text, path) => {
    vi.stubEnv('BILLONCE_JOURNAL', text)
    expect(readLocation()).toEqual({
      path: resolve(folder, path),
      isNamed: text !== '""',
      isRelative: !isAbsolute(path),
    })
    if (text !== '""') expect(readLocation(text)).toEqual(readLocation())
  })
})

test.each([
  ['data/billing.sqlite', 'options must be an object'],
  [{ filename: 'data/billing.sqlite' }, /filename is not an option. The options are .*path, settle\.$/],
])('sqliteJournal(%j) throws instead of using the default file', (options, message) => {
  expect(() => sqliteJournal(options as object)).toThrow(message)
})

test.each<readonly [string, RegExp]>([
  ['postgresql://ada:hunter2@db.example.com/app', /URL of a database.*postgresJournal/],
  ['"postgres://ada:hunter2@db.example.com/app"', /URL of a database.*postgresJournal/],
  ['mysql://ada:hunter2@db.example.com/app', /unsupported URL.*file path/],
  // On Windows, this is the URL of a network share.
  ...(isWindows ? [] : [['file://hunter2.example.com/journal.sqlite', /not a local file URL.*path/] as const]),
  ['file:journal.sqlite?key=hunter2', /not a local file URL.*path/],
  ['${HUNTER2}/journal.sqlite', /only a shell expands.*full path/],
  ['~hunter2/journal.sqlite', /only a shell expands.*full path/],
])('rejects %s with advice, without quoting it or creating a folder', (text, message) => {
  vi.stubEnv('BILLONCE_JOURNAL', text)
  const field = (name: string): unknown =>
    expect.objectContaining({
      code: 'ERR_INVALID_INPUT',
      field: name,
      message: expect.stringMatching(message) as string,
    })
  const client = (): unknown => createBillingClient({ baseUrl: 'https://api.example.com', scope: 'org_42/live' })

  expect(client).toThrow(field('BILLONCE_JOURNAL'))
  expect(() => sqliteJournal({ path: text })).toThrow(field('path'))
  expect(client).not.toThrow(/hunter2/i)
  expect(readdirSync(folder)).toEqual([])
})

// Only Unix allows quotes and colons in the name of a folder.
describe.skipIf(isWindows)('a journal that 0.1.0 created at the literal, unparsed path', () => {
  test.each([
    ['~/billonce-test-of-a-place/journal.sqlite', /a journal at \S+\/~\/billonce-test/],
    ['"/nowhere/journal.sqlite"', /then move the file and its -wal to \/nowhere\/journal\.sqlite/],
    ['postgresql://ada:hunter2@db.example.com/app', /at \S+\/postgresql:….*a persistent folder/],
    ['mysql://ada:hunter2@db.example.com/app', /at \S+\/mysql:….*a persistent folder/],
  ])('throws for the one at %s, without the password', async (text, message) => {
    await leaveJournal(text)
    vi.stubEnv('BILLONCE_JOURNAL', text)

    expect(() => sqliteJournal()).toThrow(message)
    expect(() => sqliteJournal()).not.toThrow(/hunter2/)
    expect(() => readJournalLocation(text)).toThrow(/^--journal /)
    expect(() => readJournalLocation(text)).toThrow(message)
  })

  test('opens with its entries once it was moved', { tags: 'full' }, async () => {
    const right = join(folder, 'right.sqlite')
    await leaveJournal(`"${right}"`)
    expect(() => sqliteJournal({ path: `"${right}"` })).toThrow(`-wal to ${right}.`)

    renameSync(join(folder, `"${right}"`), right)

    const journal = sqliteJournal({ path: `"${right}"` })
    expect(await journal.countOpen()).toHaveLength(1)
    await journal.close()
  })

  test('is not to be moved over a journal at the intended path', { tags: 'full' }, async () => {
    const right = join(folder, 'right.sqlite')
    await leaveJournal(`"${right}"`)
    await leaveJournal('right.sqlite')

    expect(() => readLocation(`"${right}"`)).toThrow('-wal to an unused path')
  })
})

test.skipIf(isWindows)('redacts a password in the path from errors', async () => {
  const path = join(folder, 'postgresql://ada:hunter2@db.example.com/app')
  mkdirSync(path, { recursive: true, mode: 0o700 })
  const journal = sqliteJournal({ path })
  await expect(journal.countOpen()).rejects.toThrow(/postgresql:…/)
  await expect(journal.countOpen()).rejects.not.toThrow(/hunter2/)
  await journal.close()
})

test('decodes special characters in a file: URL', () => {
  const path = join(folder, 'a #1 %.sqlite')
  expect(readLocation(pathToFileURL(path).href).path).toBe(path)
})
