/** The journal on real mounts, each in a private mount namespace that ends with its process. */
import { sqliteJournal } from 'billonce/stores/sqlite'
import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, readdirSync, realpathSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { beforeEach, expect, test } from 'vitest'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { removeTree } from '../../support/files.ts'
import { casesOfRun } from '../../support/length.ts'
import { bundleProgram } from '../../support/node-program.ts'

const program = await bundleProgram(join(import.meta.dirname, '../programs/journal.ts'))
const REJECTED = { fault: 'unavailable', message: expect.stringContaining('is mounted without its folder') }

let folder = ''
beforeEach(async () => {
  folder = realpathSync(mkdtempSync(join(tmpdir(), 'billonce-')))
  for (const name of ['host', 'app data', 'upper']) mkdirSync(join(folder, name), 0o700)

  const journal = sqliteJournal({ path: join(folder, 'host/journal.sqlite') })
  await journal.insert(sampleEntry(), [])
  await journal.close()
  return () => removeTree(folder)
})

/** Runs the shell commands of `setUp`, and then a command of programs/journal.ts on `app data/journal.sqlite`. */
function runMounted(skip: (note: string) => never, setUp: string, command = 'insert'): unknown {
  const flags = process.getuid?.() === 0 ? ['--mount'] : ['--map-root-user', '--mount']
  const script = `${setUp} && echo mounted && exec "$0" "$1" ${command} "$PWD/app data/journal.sqlite" 20`
  const { stdout, stderr, error } = spawnSync('unshare', [...flags, 'sh', '-c', script, process.execPath, program], {
    cwd: folder,
    encoding: 'utf8',
  })

  if (!stdout?.startsWith('mounted\n')) skip(`This mount is not possible here: ${error?.message ?? stderr}`)
  return JSON.parse(stdout.slice('mounted\n'.length) || 'null')
}

const bindFile = (name: string): string => `touch 'app data/${name}' && mount --bind host/${name} 'app data/${name}'`

async function countOnHost(): Promise<number> {
  const journal = sqliteJournal({ path: join(folder, 'host/journal.sqlite') })
  const { entries } = await journal.list({}, 100)
  await journal.close()
  return entries.length
}

test('rejects a file that is mounted from the same device as its folder', { tags: 'full' }, ({ skip }) => {
  expect(runMounted(skip, bindFile('journal.sqlite'))).toEqual(REJECTED)
  expect(readdirSync(join(folder, 'app data'))).toEqual(['journal.sqlite'])
})

test('rejects a file that is mounted from another device', { tags: 'full' }, ({ skip }) => {
  const setUp = `mount -t tmpfs -o mode=700 tmpfs 'app data' && ${bindFile('journal.sqlite')}`

  expect(runMounted(skip, setUp)).toEqual(REJECTED)
})

test('names the mount, and not damage, if the mounted file is empty', { tags: 'full' }, ({ skip }) => {
  writeFileSync(join(folder, 'host/journal.sqlite'), '')

  expect(runMounted(skip, bindFile('journal.sqlite'))).toEqual(REJECTED)
})

test('rejects a symlink to a mounted file', ({ skip }) => {
  const setUp = `${bindFile('journal.sqlite')} && mv 'app data' target && mkdir 'app data' && ln -s ../target/journal.sqlite 'app data'`

  expect(runMounted(skip, setUp)).toEqual(REJECTED)
})

test('keeps every write of a killed process in a mounted folder', { tags: 'full' }, async ({ skip }) => {
  runMounted(skip, `mount --bind host 'app data'`, 'crash')

  expect(await countOnHost()).toBe(21)
})

test('keeps every write of a killed process if the -wal file is mounted too', { tags: 'full' }, async ({ skip }) => {
  const setUp = `touch host/journal.sqlite-wal && ${bindFile('journal.sqlite')} && ${bindFile('journal.sqlite-wal')}`

  runMounted(skip, setUp, 'crash')

  expect(await countOnHost()).toBe(21)
})

test.for(
  casesOfRun([
    ['a new file', 'rm host/journal.sqlite'],
    ['a file of the image', 'true'],
  ]),
)(
  'accepts %s on overlayfs, whose device differs from that of its folder',
  { tags: 'full' },
  ([, prepare], { skip }) => {
    // With layers on two file systems and without `xino`, a file reports its layer's device.
    const setUp = `${prepare} && mount -t tmpfs tmpfs upper && mkdir -m 700 upper/files upper/work &&
    mount -t overlay -o lowerdir=host,upperdir=upper/files,workdir=upper/work,xino=off overlay 'app data' &&
    touch 'app data/probe' && [ "$(stat -c %d 'app data/probe')" != "$(stat -c %d 'app data')" ]`

    expect(runMounted(skip, setUp)).toEqual({ inserted: true })
  },
)
