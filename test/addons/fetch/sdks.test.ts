/** Runs the same cases against every official SDK, over real sockets and with an SQLite journal. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { inspect } from 'node:util'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { startServer } from 'billonce/testing/server'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { removeTree } from '../../support/files.ts'
import { nodeArguments } from '../../support/node-program.ts'
import { facts, FakeProvider, TOO_MUCH } from './fake-provider.ts'
import { sdks, type Sdk, type SdkName } from './sdks.ts'

const KEY = 'refund:order-991:1'

async function setUp(name: SdkName, maxAttempts = 10) {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-sdk-'))
  const path = join(folder, 'journal.sqlite')
  const journal = sqliteJournal({ path })
  const provider = new FakeProvider(name)
  const server = await startServer(provider)
  const sdk: Sdk = await sdks[name](server.url, { journal, retry: { baseDelayMs: 20, maxAttempts } })
  const passed: string[] = []
  sdk.billing.subscribe((event) => event.type === 'passed-through' && passed.push(event.why))
  onTestFinished(async () => {
    vi.restoreAllMocks()
    await sdk.billing.close()
    await Promise.all([journal.close(), server.close()])
    removeTree(folder)
  })
  const start = () =>
    spawn(
      process.execPath,
      [...nodeArguments, join(import.meta.dirname, 'programs/refund.ts'), name, server.url, KEY],
      {
        env: { ...process.env, BILLONCE_JOURNAL: path },
        stdio: ['ignore', 'pipe', 'inherit'],
      },
    )
  const errorOf = (amount: number): Promise<unknown> => sdk.refund(amount, KEY).catch((error: unknown) => error)
  return { sdk, provider, passed, start, errorOf }
}

describe.for(Object.keys(sdks) as SdkName[])('%s', { timeout: 90_000 }, (name) => {
  const length = { tags: name === 'stripe' ? [] : ['long' as const] }
  const forgetKeys = (): void => {
    const { now } = Date
    vi.spyOn(Date, 'now').mockImplementation(() => now() + facts[name].hours * 3_600_000)
  }

  test('refunds once after a lost response', { tags: name === 'stripe' ? [] : ['full'] }, async () => {
    const { sdk, provider } = await setUp(name)
    provider.after = () => 'lose'
    expect(await sdk.refund(500, KEY)).toBe('re_1')
    expect(await sdk.billing.find({ key: KEY })).toMatchObject({ status: 'succeeded', attempts: 2 })
    expect(provider.effects).toHaveLength(1)
  })

  test('finishes a refund whose process was killed after sending', { tags: ['full', ...length.tags] }, async () => {
    const { sdk, provider, start } = await setUp(name)
    const worker = start()
    provider.after = () => void worker.kill('SIGKILL')

    await once(worker, 'exit')
    expect(await sdk.billing.resume()).toMatchObject({ succeeded: 1 })

    forgetKeys()
    expect(await sdk.refund(500, KEY)).toBe('re_1')
    expect(provider.effects).toHaveLength(1)
  })

  test('returns the same refund after the provider has forgotten the key', length, async () => {
    const { sdk, provider } = await setUp(name)
    await sdk.refund(500, KEY)
    forgetKeys()
    expect(await sdk.refund(500, KEY)).toBe('re_1')
    expect(provider.effects).toHaveLength(1)
  })

  test(
    'does not resend an unanswered write after the provider has forgotten the key',
    { ...length, tags: 'full' },
    async () => {
      const { provider, errorOf } = await setUp(name, 1)
      provider.after = () => 'lose'
      expect(inspect(await errorOf(500))).toContain('The outcome is not known yet.')
      forgetKeys()
      expect(inspect(await errorOf(500))).toContain('may have expired at the provider. It is not retried.')
      expect(provider.effects).toHaveLength(1)
    },
  )

  test('refunds once when two processes call concurrently', { tags: ['full', ...length.tags] }, async () => {
    const { sdk, provider, start } = await setUp(name)
    let second: Promise<unknown> | undefined
    provider.after = () => {
      second ??= sdk.refund(500, KEY)
      return new Promise<void>((resolve) => (provider.onBusy = resolve))
    }

    expect(await text(start().stdout)).toBe('re_1\n')
    expect(await second).toBe('re_1')
    expect(provider.effects).toHaveLength(1)
  })

  test(
    "throws the SDK's own error on a rejection, and accepts corrected parameters",
    { ...length, tags: 'full' },
    async () => {
      const { sdk, provider, errorOf } = await setUp(name)
      const error = await errorOf(TOO_MUCH)
      expect(sdk.statusOf(error)).toBe(facts[name].refusal[0])
      expect(inspect(error)).toContain('too much')
      expect(await sdk.refund(500, KEY)).toBe('re_1')
      expect(provider.effects).toHaveLength(1)
    },
  )

  test('keeps the outcome unknown after a cached 500', { ...length, tags: 'full' }, async () => {
    const { provider, errorOf } = await setUp(name, 2)
    provider.after = () => 'fail'
    expect(inspect(await errorOf(500))).toMatch(/The outcome is (?:unknown|not known yet)/)
    forgetKeys()
    expect(inspect(await errorOf(500))).toContain('It is not retried')
    expect(provider.effects).toHaveLength(1)
  })

  test(
    "throws the SDK's own error when a key is reused with different parameters",
    { ...length, tags: 'full' },
    async () => {
      const { sdk, provider, errorOf } = await setUp(name)
      await sdk.refund(500, KEY)
      forgetKeys()
      const error = await errorOf(600)
      expect(sdk.statusOf(error)).toBeOneOf([400, 409, 422])
      expect(inspect(error)).toMatch(/was used for another request: \w+ differs. Nothing was sent/)
      expect(provider.effects).toHaveLength(1)
    },
  )

  test('passes through a random key, a GET and a file upload', { ...length, tags: 'full' }, async () => {
    const { sdk, provider, passed } = await setUp(name)
    const key = '6f1c2c8e-0000-4000-9000-000000000001'

    expect(await sdk.refund(500, key)).toBe('re_1')
    expect(await sdk.read('re_1')).toBe('re_1')

    const body = new FormData()
    body.set('file', new Blob(['a receipt']))
    const headers = { authorization: 'Bearer sk_test_1', [facts[name].header ?? 'idempotency-key']: KEY }
    await sdk.fetch(new Request(`${sdk.baseUrl}/files`, { method: 'POST', headers, body }))
    expect(provider.effects).toEqual([expect.stringContaining('500'), expect.stringContaining('a receipt')])
    expect(passed.slice(-2)).toEqual(['made-up-key', 'file'])
    expect(await sdk.billing.find({ key })).toBeUndefined()
    expect(await sdk.billing.find({ key: KEY })).toBeUndefined()
  })
})
