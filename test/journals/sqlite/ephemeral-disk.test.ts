/** A journal file on a host that discards it. Mounts are faked, because real ones need root. */
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi } from 'billonce/testing'
import { spawnSync } from 'node:child_process'
import fs from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { beforeEach, describe, expect, test, vi } from 'vitest'
import { defaultJournal } from '../../../src/journals/default-node.ts'
import { removeTree } from '../../support/files.ts'
import { casesOfRun } from '../../support/length.ts'
import { nodeArguments } from '../../support/node-program.ts'
import { isWindows } from '../../support/platform.ts'
import { coffee } from '../../support/world.ts'

const [EXT4, TMPFS, OVERLAY] = [0xef_53, 0x01_02_19_94, 0x79_4c_76_30]
const HOSTS = [
  ['Render', 'RENDER', true],
  ['Heroku or Dokku', 'DYNO', false],
  ['Railway', 'RAILWAY_ENVIRONMENT_ID', true],
  ['Railway', 'RAILWAY_DEPLOYMENT_ID', true],
  ['Fly.io', 'FLY_MACHINE_ID', true],
  ['Cloud Run', 'K_SERVICE', false],
  ['Cloud Run', 'CLOUD_RUN_JOB', false],
  ['Cloud Run', 'CLOUD_RUN_WORKER_POOL', false],
  ['Vercel', 'VERCEL_REGION', false],
  ['AWS Lambda', 'AWS_LAMBDA_FUNCTION_NAME', false],
] as const

let folder = ''
let warnings: string[] = []
beforeEach(() => {
  folder = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'billonce-')))
  fs.mkdirSync(join(folder, 'mount'))
  warnings = []
  vi.spyOn(console, 'warn').mockImplementation((message: string) => void warnings.push(message))
  for (const [, variable] of HOSTS) vi.stubEnv(variable, undefined)
  mount(EXT4)
  return () => {
    vi.restoreAllMocks()
    vi.unstubAllEnvs()
    removeTree(folder)
  }
})

/** Puts `mount/` and the folders of `alsoAt` on a device of this type, and all other folders on the root. */
function mount(type: number, { root = EXT4, alsoAt = [] as string[] } = {}): void {
  const isMounted = (path: fs.PathLike) =>
    alsoAt.includes(String(path)) ||
    (String(path).startsWith(folder) && fs.realpathSync(path).startsWith(join(folder, 'mount')))
  vi.spyOn(fs, 'statSync').mockImplementation((path) => ({ dev: isMounted(path) ? 2 : 1, birthtimeMs: 0 }) as never)
  vi.spyOn(fs, 'statfsSync').mockImplementation((path) => ({ type: isMounted(path) ? type : root }) as never)
}

async function open(path: string): Promise<void> {
  const journal = sqliteJournal({ path: join(folder, path) })
  expect(await journal.countOpen()).toEqual([])
  await journal.close()
}

test.for(casesOfRun(HOSTS))('warns on %s, by %s', async ([name, variable, offersVolume]) => {
  vi.stubEnv(variable, 'true')
  await open('journal.sqlite')
  expect(warnings).toEqual([expect.stringContaining(`${name} discards the journal ${folder}`)])
  expect(warnings[0]?.includes('persistent volume')).toBe(offersVolume)
})

test('warns once about the default file, and only when it is opened', { tags: 'full' }, async () => {
  vi.stubEnv('RENDER', 'true').stubEnv('BILLONCE_JOURNAL', undefined)
  vi.spyOn(process, 'cwd').mockReturnValue(folder)
  const journals = [defaultJournal(), defaultJournal()]
  expect(warnings).toEqual([])
  for (const journal of journals) await journal.countOpen().then(() => journal.close())
  expect(warnings).toEqual([expect.stringContaining(join(folder, '.billonce'))])
})

test('is quiet on other hosts', async () => {
  await open('journal.sqlite')
  expect(warnings).toEqual([])
})

// On Windows, only an administrator can create a symlink.
test.skipIf(isWindows)(
  'is quiet on a volume, also in a new folder or through a symlink',
  { tags: 'full' },
  async () => {
    vi.stubEnv('FLY_MACHINE_ID', '1')
    await open('mount/new/journal.sqlite')
    fs.symlinkSync(join(folder, 'mount/new/journal.sqlite'), join(folder, 'link.sqlite'))
    await open('link.sqlite')
    expect(warnings).toEqual([])
  },
)

test.for([
  ['tmpfs', 'RENDER', TMPFS],
  ['overlay', 'RENDER', OVERLAY],
] as const)('does not take %s for a volume', async ([, variable, type]) => {
  vi.stubEnv(variable, 'true')
  mount(type)
  await open('mount/journal.sqlite')
  expect(warnings).toHaveLength(1)
})

test('warns and opens the journal if the mount cannot be read', async () => {
  vi.stubEnv('RENDER', 'true')
  vi.mocked(fs.statfsSync).mockImplementation(() => {
    throw new Error('EACCES')
  })
  await open('mount/journal.sqlite')
  expect(warnings).toHaveLength(1)
})

test.for(
  casesOfRun([
    ['an overlay root', 1, 'production', OVERLAY, EXT4, 'journal.sqlite'],
    ['a tmpfs root', 1, 'production', TMPFS, EXT4, 'journal.sqlite'],
    ['a tmpfs mount in a container', 1, 'production', OVERLAY, TMPFS, 'mount/journal.sqlite'],
    ['a volume in a container', 0, 'production', OVERLAY, EXT4, 'mount/new/journal.sqlite'],
    ['an ordinary server', 0, 'production', EXT4, EXT4, 'journal.sqlite'],
    ['a container outside production', 0, undefined, OVERLAY, EXT4, 'journal.sqlite'],
  ] as const),
)('%s gets %i warnings', async ([, count, environment, root, type, path]) => {
  vi.stubEnv('NODE_ENV', environment)
  mount(type, { root })
  await open(path)
  expect(warnings).toHaveLength(count)
})

test('is quiet on a volume at Dokku', async () => {
  vi.stubEnv('DYNO', 'web.1').stubEnv('NODE_ENV', 'production')
  mount(EXT4, { root: OVERLAY })
  await open('mount/journal.sqlite')
  expect(warnings).toEqual([])
})

test.for(['/app', '/tmp'])("does not take the device of a dyno's %s for a volume", async (path) => {
  vi.stubEnv('DYNO', 'web.1')
  mount(EXT4, { alsoAt: [path] })
  await open('mount/journal.sqlite')
  expect(warnings).toHaveLength(1)
})

test('is quiet about the journal of testing/setup, but not about others in that process', { tags: 'full' }, () => {
  const program = `import 'billonce/testing/setup'
    import { sqliteJournal } from 'billonce/stores/sqlite'
    process.getBuiltinModule('node:fs').statfsSync = () => ({ type: ${OVERLAY} })
    for (const journal of [sqliteJournal(), sqliteJournal({ path: process.argv[1] })])
      await journal.countOpen().then(() => journal.close())`
  const other = join(folder, 'other.sqlite')
  const { status, stderr } = spawnSync(
    process.execPath,
    [...nodeArguments, '--input-type=module', '-e', program, other],
    {
      env: { NODE_ENV: 'production', TMPDIR: folder },
      encoding: 'utf8',
    },
  )

  expect(status).toBe(0)
  expect(stderr.match(/(?<=discards the journal )\S+/g)).toEqual([other])
})

describe('a client of a real API', () => {
  beforeEach(() => void vi.stubEnv('NODE_ENV', undefined))

  /** @returns the number of charges that this call has made */
  async function charge(path: string, baseUrl = 'https://billing.invalid'): Promise<number> {
    const { fetch, ledger } = createFakeApi()
    const journal = sqliteJournal({ path: join(folder, path) })
    const billing = createBillingClient({ baseUrl, scope: 'shop/live', fetch, journal })
    try {
      await billing.charge(coffee, { operationId: 'order-1' })
      return ledger.effects.length
    } finally {
      await billing.close()
      await journal.close()
    }
  }

  test.for(HOSTS)('creates no journal on %s, by %s', async ([name, variable]) => {
    vi.stubEnv(variable, 'true')

    await expect(charge('journal.sqlite')).rejects.toThrow(`${name} discards`)
    await expect(charge('journal.sqlite', 'http://127.0.0.1:4000')).rejects.toThrow(variable)

    expect(fs.readdirSync(folder)).toEqual(['mount'])
  })

  // A persistent disk that is mounted at /tmp looks the same, and is rejected too.
  test.for(HOSTS.filter(([name]) => name !== 'Railway' && name !== 'Fly.io'))(
    'creates no journal in a /tmp with a device of its own on %s, by %s',
    async ([name, variable]) => {
      vi.stubEnv(variable, 'true')
      mount(EXT4, { alsoAt: ['/tmp'] })

      await expect(charge('mount/journal.sqlite')).rejects.toThrow(`${name} discards`)

      expect(fs.readdirSync(join(folder, 'mount'))).toEqual([])
    },
  )

  test.for(['RAILWAY_ENVIRONMENT_ID', 'FLY_MACHINE_ID'])('starts on a volume at /tmp with %s', async (variable) => {
    vi.stubEnv(variable, 'true')
    mount(EXT4, { alsoAt: ['/tmp'] })

    expect(await charge('mount/journal.sqlite')).toBe(1)
  })

  test("only warns about a journal that was already in Render's /tmp", { tags: 'full' }, async () => {
    await open('mount/journal.sqlite')
    vi.stubEnv('RENDER', 'true')
    mount(EXT4, { alsoAt: ['/tmp'] })

    expect(await charge('mount/journal.sqlite')).toBe(1)
    expect(warnings).toEqual([expect.stringContaining('outside /tmp')])
  })

  test('rejects a journal that a health check has created there first', async () => {
    vi.stubEnv('RENDER', 'true')
    await open('journal.sqlite')

    await expect(charge('journal.sqlite')).rejects.toThrow('Render discards')
  })

  test('only warns about a journal that was there before, which may have open writes', { tags: 'full' }, async () => {
    await open('journal.sqlite')
    vi.stubEnv('RENDER', 'true')

    expect(await charge('journal.sqlite')).toBe(1)
    expect(warnings).toHaveLength(1)
  })

  test('starts on a volume, in an emulator, and with a fake', { tags: 'full' }, async () => {
    vi.stubEnv('RENDER', 'true')

    expect(await charge('mount/journal.sqlite'), 'volume').toBe(1)
    expect(await charge('fake.sqlite', 'https://api.test'), 'fake').toBe(1)
    vi.stubEnv('NODE_ENV', 'development')
    expect(await charge('emulator.sqlite'), 'emulator').toBe(1)
  })

  test('only warns if the mount cannot be read', async () => {
    vi.stubEnv('RENDER', 'true')
    vi.mocked(fs.statfsSync).mockImplementation(() => {
      throw new Error('EACCES')
    })

    expect(await charge('mount/journal.sqlite')).toBe(1)
    expect(warnings).toHaveLength(1)
  })

  test('only warns in a container of an unknown host', async () => {
    vi.stubEnv('NODE_ENV', 'production')
    mount(EXT4, { root: OVERLAY })

    expect(await charge('journal.sqlite')).toBe(1)
    expect(warnings).toHaveLength(1)
  })
})
