/** Which clients may use the default file in the working directory. */
import { createBillingClient } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { spawnSync } from 'node:child_process'
import fs, { mkdtempSync, readdirSync, realpathSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { beforeEach, expect, onTestFinished, test, vi } from 'vitest'
import { removeTree } from '../../support/files.ts'
import { casesOfRun } from '../../support/length.ts'
import { bundleProgram } from '../../support/node-program.ts'
import { coffee } from '../../support/world.ts'

/** Stands for a real API. */
const LIVE = 'https://billing.invalid'
const fetch = vi.fn<typeof globalThis.fetch>(async () => Response.json({ id: 'ch_1', status: 'succeeded' }))

let folder = ''
beforeEach(() => {
  folder = realpathSync(mkdtempSync(join(tmpdir(), 'billonce-')))
  vi.spyOn(process, 'cwd').mockReturnValue(folder)
  vi.stubEnv('BILLONCE_JOURNAL', undefined)
  fetch.mockClear()
  return () => {
    vi.restoreAllMocks()
    vi.unstubAllEnvs()
    removeTree(folder)
  }
})

async function charge(baseUrl: string, options: Partial<BillingClientOptions> = {}): Promise<string> {
  const billing = createBillingClient({ baseUrl, scope: 'shop/live', fetch, ...options })
  try {
    return (await billing.charge(coffee, { operationId: 'order-1' })).status
  } finally {
    await billing.close()
  }
}

test.each(['https://api.test', 'http://localhost:3000', 'http://[::1]:3000', 'https://api.example.com'])(
  'is created for %s',
  async (baseUrl) => expect(await charge(baseUrl)).toBe('succeeded'),
)

test.each([LIVE, 'https://test.invalid', 'https://example.com.invalid'])('is not created for %s', async (baseUrl) => {
  await expect(charge(baseUrl)).rejects.toThrow('Set BILLONCE_JOURNAL')
  await expect(charge(baseUrl, { journal: sqliteJournal({ settle: 'lazy' }) })).rejects.toThrow('Set BILLONCE_JOURNAL')

  expect(fetch).not.toHaveBeenCalled()
  expect(readdirSync(folder)).toEqual([])
})

test('is not created in production, even for an API on the same machine', async () => {
  vi.stubEnv('NODE_ENV', 'production')
  await expect(charge('http://localhost:3000')).rejects.toThrow('NODE_ENV is production')
})

test("does not serve a real API after a fake, because a deploy may have copied the developer's folder", async () => {
  await charge('https://api.test')
  await expect(charge(LIVE, { scope: 'other/live' })).rejects.toThrow('was created for trying things out')
})

test('keeps serving a real API if it was not created for trying things out', { tags: 'full' }, async () => {
  vi.stubEnv('BILLONCE_JOURNAL', join(folder, '.billonce/journal.sqlite'))
  await charge(LIVE)
  vi.stubEnv('BILLONCE_JOURNAL', undefined)

  expect(await charge(LIVE)).toBe('succeeded')
  expect(fetch).toHaveBeenCalledOnce()
})

test('another relative path serves a real API only if its file exists', { tags: 'full' }, async () => {
  const chargeWithPath = (path: string) => {
    const journal = sqliteJournal({ path })
    onTestFinished(() => journal.close())
    return charge(LIVE, { journal })
  }
  vi.stubEnv('BILLONCE_JOURNAL', 'billing.sqlite')

  await expect(charge(LIVE)).rejects.toThrow('absolute path')
  await expect(chargeWithPath('./billing.sqlite')).rejects.toThrow('absolute path')
  expect(fetch).not.toHaveBeenCalled()

  await chargeWithPath(join(folder, 'billing.sqlite'))
  expect(await charge(LIVE)).toBe('succeeded')
  expect(fetch).toHaveBeenCalledOnce()
})

test.each(
  casesOfRun(['http://127.0.0.1:4000', 'http://localhost:3000', 'http://[::1]:3000', 'http://billing.localhost']),
)('is created for %s only if NODE_ENV says that this is no server', async (baseUrl) => {
  for (const mode of [undefined, 'staging']) {
    vi.stubEnv('NODE_ENV', mode)
    await expect(charge(baseUrl)).rejects.toThrow('may bill for real')
  }
  expect(fetch).not.toHaveBeenCalled()
  expect(readdirSync(folder)).toEqual([])

  vi.stubEnv('NODE_ENV', 'development')
  expect(await charge(baseUrl)).toBe('succeeded')
})

test('is created for a reserved name without NODE_ENV', async () => {
  vi.stubEnv('NODE_ENV', undefined)
  expect(await charge('https://api.test')).toBe('succeeded')
})

test.for([[['--test']], [[]]])(
  'is created for loopback in node:test, which sets no NODE_ENV: %j',
  { tags: 'full' },
  async ([flags]) => {
    const program = await bundleProgram(join(import.meta.dirname, '../programs/node-test.ts'))

    const { status, stdout } = spawnSync(process.execPath, [...flags!, program], {
      cwd: folder,
      env: {},
      encoding: 'utf8',
    })

    expect(status, stdout).toBe(0)
    expect(readdirSync(folder)).toEqual(['.billonce'])
  },
)

test(
  'another relative path does not serve a real API after a fake, until it is made absolute',
  { tags: 'full' },
  async () => {
    vi.stubEnv('BILLONCE_JOURNAL', 'billing.sqlite')
    await charge('https://api.test', { scope: 'shop/test' })

    await expect(charge(LIVE)).rejects.toThrow('was created for trying things out')

    vi.stubEnv('BILLONCE_JOURNAL', join(folder, 'billing.sqlite'))
    expect(await charge(LIVE)).toBe('succeeded')
  },
)

test("ignores a developer's mark that a deploy has put beside an older journal", { tags: 'full' }, async () => {
  const path = join(folder, 'billing.sqlite')
  vi.stubEnv('BILLONCE_JOURNAL', path)
  await charge(LIVE)
  writeFileSync(`${path}.trial`, '')
  const yesterdayMs = Date.now() - 86_400_000
  vi.spyOn(fs, 'statSync').mockImplementation(
    (file) => ({ birthtimeMs: file === path ? yesterdayMs : Date.now() }) as never,
  )
  vi.stubEnv('BILLONCE_JOURNAL', 'billing.sqlite')

  expect(await charge(LIVE)).toBe('succeeded')
  expect(fetch).toHaveBeenCalledOnce()
})
