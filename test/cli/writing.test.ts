/** `evidence`, `cancel` and `prune`: the commands that change the journal without sending. */
import { writeFileSync } from 'node:fs'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test } from 'vitest'
import { fastTmpdir } from '../support/fast-tmpdir.ts'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { billonce, copyFolder, jsonLines, makeJournal, temporaryFolder } from './cli.ts'
import type { CliResult, Folder } from './cli.ts'

inlineSqliteThread()

const original = temporaryFolder(fastTmpdir())
let folder: Folder
const run = (args: readonly string[], input?: string): Promise<CliResult> =>
  billonce([...args, '--journal', folder.file('journal.sqlite')], input === undefined ? {} : { input })
const stateOf = async (ref: string): Promise<Record<string, unknown>> =>
  jsonLines((await run(['show', ref, '--json'])).stdout)[0] ?? {}

beforeAll(() => makeJournal(original.file('journal.sqlite')))
afterAll(() => original.remove())
beforeEach(() => {
  folder = copyFolder(original)
})
afterEach(() => folder.remove())

const decision = ['--by', 'ana', '--why', 'seen in the dashboard'] as const

describe('the `evidence` command', () => {
  test('a manual decision settles an unknown entry and stores who decided and why', async () => {
    const receipt = '{"id":"ch_1","amount":450,"currency":"eur"}'

    const { code, stdout } = await run([
      'evidence',
      'charge:order-recorded',
      '--applied',
      '--receipt',
      receipt,
      ...decision,
    ])
    expect({ code, stdout }).toEqual({
      code: 0,
      stdout: 'charge:order-recorded revision 1 is now succeeded, receipt ch_1.\n',
    })

    const after = await stateOf('charge:order-recorded')
    expect(after).toMatchObject({
      state: 'succeeded',
      receiptId: 'ch_1',
      evidence: [{ source: 'decision', by: 'ana', why: 'seen in the dashboard' }],
    })
  })

  test('a manual decision resolves a contradiction', { tags: 'full' }, async () => {
    const { code, stdout } = await run(
      ['evidence', 'charge:order-twice', '--applied', '--receipt-file', '-', ...decision, '--json'],
      '{"id":"ch_other"}',
    )
    expect(code).toBe(0)
    expect(jsonLines(stdout)[0]).toMatchObject({ state: 'succeeded', receiptId: 'ch_other', changed: true })
  })

  test('marks an entry contradicted if a webhook has a different receipt', async () => {
    writeFileSync(folder.file('receipt.json'), '{"id":"ch_2"}')
    const file = folder.file('receipt.json')
    const args = ['evidence', 'charge:order-3ds', '--webhook', '--applied', '--receipt-file', file]
    // The entry already has a receipt with another ID.
    const { code, stdout } = await run(args)
    expect({ code, stdout }).toMatchObject({ code: 1, stdout: expect.stringContaining('contradicted') as string })
  })

  test(
    'rejects a mismatching receipt and a premature --not-applied, and changes nothing',
    { tags: 'full' },
    async () => {
      const wrong = '{"id":"ch_1","amount":1,"currency":"eur"}'

      const other = await run(['evidence', 'charge:order-recorded', '--applied', '--receipt', wrong, ...decision])
      expect(other.code).toBe(5)
      expect(other.stderr).toContain('does not match the request')

      const listed = await run(
        ['evidence', '-', '--applied', ...decision],
        `{"key":"charge:order-recorded","receipt":${wrong}}`,
      )
      expect(listed.stderr).toContain('does not match the request in amount')

      const early = await run(['evidence', 'charge:order-gateway', '--not-applied', ...decision, '--json'])
      expect(early.code).toBe(5)
      expect(JSON.parse(early.stderr)).toMatchObject({
        error: { code: 'ERR_EVIDENCE_REFUSED', reason: 'too-soon', retryAfterMs: expect.any(Number) as number },
      })

      const pending = await run(['evidence', 'charge:order-waiting', '--not-applied', ...decision])
      expect(pending.code).toBe(5)
      expect(await stateOf('charge:order-recorded')).toMatchObject({ state: 'unknown', evidence: [] })
    },
  )

  test('a single look-up that finds nothing does not settle the entry', async () => {
    const { code, stdout } = await run(['evidence', 'charge:order-gateway', '--look-up', '--not-found'])
    expect(code).toBe(1)
    expect(stdout).toContain('is still sending')
    expect(await stateOf('charge:order-gateway')).toMatchObject({ misses: 1 })
  })

  test.each([
    [['--applied'], /needs --by/],
    [['--applied', ...decision], /needs the receipt/],
    [['--applied', '--receipt', '{"id":', ...decision], /not JSON/],
    [['--applied', '--receipt', '[]', ...decision], /JSON object/],
    [['--applied', '--receipt', '{}', ...decision], /id/],
    [['--applied', '--receipt-file', '/nowhere/at/all', ...decision], /cannot be read \(ENOENT\)/],
    [['--applied', '--not-applied', ...decision], /one of/],
    [['--not-applied'], /needs --by/],
    [['--not-applied', '--webhook', '--by', 'ana'], /are for a decision/],
    [['--not-found', ...decision], /needs --look-up/],
  ])('rejects the flags %s with a usage error', async (args, message) => {
    const { code, stderr } = await run(['evidence', 'charge:order-recorded', ...args])
    expect({ code, stderr }).toEqual({ code: 2, stderr: expect.stringMatching(message) as string })
  })
})

describe('cancel', () => {
  test('cancels a pending entry, and succeeds when repeated', async () => {
    expect(await run(['cancel', 'charge:order-waiting'])).toMatchObject({
      code: 0,
      stdout: 'charge:order-waiting revision 1 is now canceled (caller).\n',
    })
    expect(await run(['cancel', 'charge:order-waiting'])).toMatchObject({
      code: 0,
      stdout: 'charge:order-waiting revision 1 is already canceled (caller).\n',
    })
  })

  test.each(['order-gateway', 'order-991', 'order-recorded', 'order-twice'])(
    'does not cancel %s, which is not pending',
    async (name) => {
      const before = await stateOf(`charge:${name}`)
      const { code, stderr } = await run(['cancel', `charge:${name}`])
      expect(code).toBe(5)
      expect(stderr).toContain('cannot be canceled, because it')
      expect((await stateOf(`charge:${name}`))['state']).toBe(before['state'])
    },
  )

  test('needs no --base-url for an entry whose endpoint is an ID', async () => {
    const ref = 'credits:=HYPERLINK("http://x"),1'
    expect((await run(['cancel', ref])).code).toBe(5)
  })
})

describe('prune', () => {
  test('--dry-run reports the same counts as a real prune, and deletes nothing', { tags: 'full' }, async () => {
    const args = ['prune', '--final-days', '0', '--usage-days', '0', '--json']

    const dry = jsonLines((await run([...args, '--dry-run'])).stdout)[0]
    expect(jsonLines((await run(['list', '--json'])).stdout)).toHaveLength(13)

    const real = jsonLines((await run(args)).stdout)[0]
    expect(dry).toMatchObject({ dryRun: true, bodies: 4, operations: 2 })
    expect(real).toEqual({ ...dry, dryRun: false })

    // A contradicted entry keeps its body, which is needed to decide it.
    const twice = await run(['show', 'charge:order-twice', '--body', '--json'])
    expect(jsonLines(twice.stdout)[0]?.['body']).toContain('450')

    const pruned = await run(['show', 'charge:order-991', '--body'])
    expect(pruned.stdout).toContain('no longer kept')
    expect((await run(['export', '--operation', 'order-991'])).stdout).toContain('succeeded,,450,eur,,ch_')
  })

  test('keeps recent entries by default', async () => {
    expect(jsonLines((await run(['prune', '--json'])).stdout)[0]).toMatchObject({ bodies: 0, operations: 0 })
  })
})
