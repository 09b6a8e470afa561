/** `evidence` for many entries at once, after an outage has left usage `unknown`. */
import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { Readable } from 'node:stream'
import { createBillingClient } from 'billonce'
import { retryAll } from 'billonce/admin'
import { journaledFetch, stripeApi } from 'billonce/fetch'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi, loseResponse, savedFailure } from 'billonce/testing'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { fastTmpdir } from '../support/fast-tmpdir.ts'
import { casesOfRun } from '../support/length.ts'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { BASE_URL, billonce, fromSource, jsonLines, SCOPE, temporaryFolder, toArguments } from './cli.ts'
import type { CliResult, Folder } from './cli.ts'

inlineSqliteThread()

const signed = ['--by', 'ana', '--why', 'outage']
const notApplied = ['--not-applied', ...signed]
const applied = ['--applied', ...signed]
const UNCHANGED = ['unknown', 'unknown', 'unknown', 'succeeded']
let folder: Folder
let keys: string[]

function run(args: readonly string[], input: string | Uint8Array | Readable = ''): Promise<CliResult> {
  const stdin = input instanceof Readable ? input : Readable.from([Buffer.from(input)])
  vi.spyOn(process, 'stdin', 'get').mockReturnValue(stdin as never)
  return billonce([...args, '--journal', folder.file('journal.sqlite')], { isStdinMocked: true })
}
const list = async (...filter: string[]): Promise<string> =>
  (await run(['list', '--sort', 'oldest', '--json', ...filter])).stdout
const listStates = async (): Promise<unknown[]> => jsonLines(await list()).map((row) => row['state'])
const withReceipts = (...lines: [key: string, id: string][]): string =>
  lines.map(([key, id]) => JSON.stringify({ key, receipt: { id } })).join('\n')

beforeEach(async () => {
  vi.useFakeTimers({ toFake: ['Date'], shouldAdvanceTime: true, advanceTimeDelta: 5 })
  folder = temporaryFolder(fastTmpdir())
  const journal = sqliteJournal({ path: folder.file('journal.sqlite') })
  const { fetch } = createFakeApi({
    faults: [savedFailure(500, { when: ({ body }) => !body.includes('"quantity":2') })],
  })
  const billing = createBillingClient({ baseUrl: BASE_URL, scope: SCOPE, journal, fetch, retry: { baseDelayMs: 0 } })
  keys = []
  for (const operationId of ['job-1', 'job-2', 'job-3', 'billed']) {
    keys.push(
      (await billing.recordUsage({ meter: 'km', quantity: operationId === 'billed' ? 2 : 1 }, { operationId })).key,
    )
    vi.setSystemTime(Date.now() + 10)
  }
  await billing.close()
  await journal.close()
  vi.setSystemTime(Date.now() + 3_600_000)
})
afterEach(() => {
  vi.useRealTimers()
  vi.restoreAllMocks()
  folder.remove()
})

test('records each entry once, however it is named', async () => {
  const { code, stdout } = await run(['evidence', 'job-1', keys[0]!, '-', ...notApplied], `\r\n${keys[1]}\r\n`)
  expect(code).toBe(0)
  expect(stdout).toBe(
    'usage:job-1 revision 1 is now rejected (not-applied).\nusage:job-2 revision 1 is now rejected (not-applied).\n',
  )
  expect(await listStates()).toEqual(['rejected', 'rejected', 'unknown', 'succeeded'])
})

test.each(casesOfRun([[['list', '--state', 'unknown']], [['alerts']]]))(
  'reads the JSON of %j, and is safe to repeat',
  async (source) => {
    const { stdout: input } = await run([...source, '--json'])
    const { code, stdout } = await run(['evidence', '-', ...notApplied, '--json'], input)
    expect(code).toBe(0)
    expect(jsonLines(stdout)).toMatchObject(Array.from({ length: 3 }, () => ({ state: 'rejected', changed: true })))
    expect(await run(['evidence', '-', ...notApplied], input)).toMatchObject({ code: 0 })
  },
)

test.each(casesOfRun(['list', 'list --wide', 'export', 'export --bom', 'export --json']))(
  'reads the output of %s',
  async (command) => {
    const { stdout: input } = await run([...command.split(' '), '--state', 'unknown'])
    expect(await run(['evidence', '-', ...notApplied], input)).toMatchObject({ code: 0 })
    expect(await listStates()).toEqual(['rejected', 'rejected', 'rejected', 'succeeded'])
  },
)

test('no example in the help bills a write twice whose response was lost', { tags: 'full' }, async () => {
  const journal = sqliteJournal({ path: folder.file('journal.sqlite') })
  const api = createFakeApi({ faults: [loseResponse({ attempt: 1 })] })
  const retry = { maxAttempts: 1 }
  const billing = createBillingClient({ baseUrl: BASE_URL, scope: 'lost/test', journal, fetch: api.fetch, retry })
  await billing.charge({ amount: 450, currency: 'eur' }, { operationId: 'order-1' })
  await billing.recordUsage({ meter: 'km', quantity: 1 }, { operationId: 'trip-1' })
  vi.setSystemTime(Date.now() + 48 * 3_600_000)
  await billing.resume()
  const { stdout: help } = await run(['evidence', '--help'])

  // The reader makes the dry run, and then repeats the command without that flag.
  for (const [, source = '', sink = ''] of help.replaceAll(' --dry-run', '').matchAll(/\$ (billonce .*) \|\s+(.*)/g))
    await run(toArguments(sink), (await run(toArguments(source))).stdout)
  await retryAll(billing, { reason: 'rejected', by: 'ana', why: 'outage' })

  await billing.close()
  await journal.close()
  expect(api.ledger.effects).toHaveLength(2)
})

/** Leaves one SDK request in doubt for each key, which the application has chosen. */
async function addSdkRequests(sdkKeys: readonly string[]): Promise<void> {
  const journal = sqliteJournal({ path: folder.file('journal.sqlite') })
  const credentials = { authorization: 'Bearer sk_test_1' }
  const { fetch, billing } = journaledFetch({
    api: stripeApi(),
    scope: 'sdk/test',
    credentials,
    storedKeys: true,
    journal,
    fetch: async () => Response.json({ error: { type: 'api_error' } }, { status: 502 }),
    retry: { maxAttempts: 1 },
  })

  for (const key of sdkKeys) {
    const headers = { ...credentials, 'idempotency-key': key, 'content-type': 'application/x-www-form-urlencoded' }
    await fetch('https://api.stripe.com/v1/refunds', { method: 'POST', headers, body: 'amount=500' })
  }
  await billing.close()
  await journal.close()
  vi.setSystemTime(Date.now() + 3_600_000)
}

test('reads the keys that the CSV export has escaped for spreadsheets', { tags: 'full' }, async () => {
  const sdkKeys = ['-NxPushId1', '=1+1', 'a,@b;-c', "-quoted'", "'-own-apostrophe", "'both'"]
  await addSdkRequests(sdkKeys)
  const { stdout: csv } = await run(['export', '--kind', 'sdk'])

  const { code, stdout } = await run(['evidence', '-', ...notApplied, '--json'], csv)

  expect(csv).toContain(",'-NxPushId1,")
  expect(code).toBe(0)
  expect(jsonLines(stdout)).toMatchObject(sdkKeys.map((key) => ({ key, state: 'rejected' })))
})

test.each(casesOfRun(["key\n'-NxPushId1", "'-NxPushId1"]))('reads a single column of the export: %j', async (input) => {
  await addSdkRequests(['-NxPushId1'])

  await run(['evidence', '-', ...notApplied], input)

  expect(await listStates()).toEqual([...UNCHANGED, 'rejected'])
})

test('records nothing if a cell is the export of two different keys', { tags: 'full' }, async () => {
  await addSdkRequests(['-NxPushId1', "'-NxPushId1"])
  const { stdout: csv } = await run(['export', '--kind', 'sdk', '--operation', '-NxPushId1'])

  const { code, stderr } = await run(['evidence', '-', ...notApplied], csv)

  expect(code).toBe(2)
  expect(stderr).toContain('--json')
  expect(await listStates()).not.toContain('rejected')
})

const withKeys = (input: string): string => input.replace('$1', keys[0]!).replace('$2', keys[1]!)

test.each(
  casesOfRun(
    [
      ['quoted keys', `"$1",\n'$2'`],
      ['a header', '"Key"\r$1\r$2'],
      ['a column of operation IDs', 'operation_id\njob-1\njob-2'],
      ['a spreadsheet with semicolons', 'sep=;\r\nNote;Key\r\n"a;""b"";c";$1\r\n;\r\njob-3;"$2"\r\n'],
      ['two tables with tabs and empty cells', 'n\tkey\tnote\n\t$1\t\nn\tkey\tnote\n5"\t$2\tok'],
      ['a note of several lines', 'key,note\n$1,"unlike\njob-3, which was billed"\n$2,"ok\n"'],
      ['two exports with byte order marks', '\uFEFFkind,key\nusage,$1\n\uFEFFkind,key\nusage,$2'],
      ['two tables of list', 'STATE  KIND  KEY\nunknown  usage  $1\nSTATE  KIND  AGE  KEY\nunknown  usage  1h  $2'],
      ['a table copied from a chat', '```text\nSTATE \u00A0KIND \u00A0KEY\nunknown \u00A0$1\nunknown\u00A0 $2\n```'],
      ['keys that grep has coloured', '\u001B[31m$1\u001B[0m\n$2'],
      ['a title above the header', 'Outage in May;\n"Exported by Ana, support"\n\namount;key\n450;$1\n450;$2'],
      ['a title above a single column', 'Outage in May\nkey\n$1\n$2'],
      ['spaces around quoted cells', 'key, note\n"$1" , "a, b"\n\'$2\', ok'],
      ['a note that reads like a header', 'key,note\n$1,key\n$2,ok'],
      ['rows without an endpoint', 'key,endpoint\n$1,\n$2,'],
    ],
    3,
  ),
)('reads %s', { tags: 'full' }, async (_, input) => {
  expect(await run(['evidence', '-', ...notApplied], withKeys(input))).toMatchObject({ code: 0 })
  expect(await listStates()).toEqual(['rejected', 'rejected', 'unknown', 'succeeded'])
})

test.each(
  casesOfRun([
    ['$1\n\n$2,450', 'Line 3 of stdin has more than a key'],
    ['Outage\nreference;amount\n$1;450', 'Line 3 of stdin has more than a key'],
    ['$1;450\nkey;amount\n$2;450', 'Line 1 of stdin has more than a key'],
    ['unknown  $1\nSTATE  KIND  KEY\nunknown  $2', 'Line 1 of stdin has more than a key'],
    ['Outage,keys\nkey,note\n$1,job-3', 'Line 2 of stdin is a second header'],
    ['Outage\nkey,note\n$1,"a\nb"\n\n$2', "Line 6 of stdin does not have the header's 2 columns"],
    ['note,key\na,$1\nb,job-3,$2', "Line 3 of stdin does not have the header's 2 columns"],
    ['key,note\n$1,"open\n$2,ok', 'Line 2 of stdin opens a quote'],
    ['note,key\na,$1\ntotal,', 'Line 3 of stdin has no key'],
    ['STATE  KIND  KEY\nunknown  usage  $1\n50 of 60 entries.', 'Line 3 of stdin is not a row'],
    ['[\n"$1",\n"$2"\n]', 'Line 1 of stdin starts a JSON array'],
  ]),
)('names the malformed line of %j before it records anything', async (input, cause) => {
  const { code, stderr } = await run(['evidence', '-', ...notApplied], withKeys(input))
  expect(code).toBe(2)
  expect(stderr).toContain(cause)
  expect(await listStates()).toEqual(UNCHANGED)
})

test.each(
  casesOfRun([
    ['a list', 32, ['evidence', 'job-1', '-', ...notApplied]],
    ['a receipt', 8, ['evidence', 'job-1', '--receipt-file', '-', ...applied]],
    ['credentials', 8, ['resume', '--credentials-file', '-']],
  ]),
)('stops reading %s after %i MiB', async (_, maxMiB, args) => {
  const chunks = Array<Buffer>(maxMiB + 50).fill(Buffer.alloc(2 ** 20, 'x'))
  const stdin = Readable.from(chunks)
  const { code, stderr } = await run(args, stdin)
  expect(code).toBe(2)
  expect(stderr).toContain(`than ${maxMiB} MiB`)
  expect(await listStates()).toEqual(UNCHANGED)
  expect(stdin.readableEnded).toBe(false)
})

test.each([
  ['more than 1,100,000 lines', '\n', 1_099_999],
  ['more than 1,100,000 lines', '\n', 1_100_005],
  ['Line 2 of stdin is longer than 8 MiB', 'x', 8 * 2 ** 20],
])('records nothing of a list that is too large: %s', { tags: 'full' }, async (cause, filler, count) => {
  const { code, stderr } = await run(['evidence', '-', ...notApplied], `job-1\n${filler.repeat(count)}job-2`)
  expect(code).toBe(2)
  expect(stderr).toContain(cause)
  expect(await listStates()).toEqual(UNCHANGED)
})

test('reads the last of 1,100,000 lines', { tags: 'full' }, async () => {
  await run(['evidence', '-', ...notApplied], `${',,,,\n'.repeat(1_099_999)}job-1\n`)
  expect(await listStates()).toEqual(UNCHANGED.with(0, 'rejected'))
})

test('reads a quoted cell that spans two parts of a long CSV', { tags: 'full' }, async () => {
  await run(['evidence', '-', ...notApplied], `key,note\n${',\n'.repeat(9999)}job-1,"one\ntwo"\n`)
  expect(await listStates()).toEqual(UNCHANGED.with(0, 'rejected'))
})

test('reads the rows after a quoted cell that spans the second and third part of a CSV', { tags: 'full' }, async () => {
  const input = `key,note\n${',\n'.repeat(19_999)}job-1,"one\ntwo"\njob-2,\n${',\n'.repeat(10_000)}job-3,\n`
  await run(['evidence', '-', ...notApplied], input)
  expect(await listStates()).toEqual(['rejected', 'rejected', 'rejected', 'succeeded'])
})

test.each([
  ['short lines', 'job-1\n', 'order-100000000000000000000\n'],
  ['CSV', 'key,a,b,c,d\n', 'order-100000000000,€,1,22,33\n'],
])('parses 32 MiB of %s in a heap of 256 MB', { tags: 'long' }, (_, header, line) => {
  const count = Math.min(Math.floor((32 * 2 ** 20 - 100) / Buffer.byteLength(line)), 1_099_990)
  const args = ['--max-old-space-size=256', ...fromSource, 'evidence', '-', ...applied]
  const input = header + line.repeat(count)
  const { stderr } = spawnSync(process.execPath, [...args, '--journal', folder.file('journal.sqlite')], {
    input,
    timeout: 120_000,
  })

  expect(String(stderr)).toContain('Each entry needs its own receipt')
})

test('advises CSV for an Excel file', { tags: 'full' }, async () => {
  await run(['export', '--output', folder.file('list.xlsx')])
  const { code, stderr } = await run(['evidence', '-', ...notApplied], readFileSync(folder.file('list.xlsx')))
  expect(code).toBe(2)
  expect(stderr).toContain('Save it as CSV')
})

test('does not apply a row to the same key at another endpoint', async () => {
  const input = withKeys('key,endpoint\n$1,other')
  expect(await run(['evidence', '-', ...notApplied], input)).toMatchObject({ code: 4 })
})

test('takes an operation ID that looks like a header, a row or a quoted ID as it is', { tags: 'full' }, async () => {
  const ids = ['key', 'job-1,job-2', '"job-3"']
  const journal = sqliteJournal({ path: folder.file('journal.sqlite') })
  const { fetch } = createFakeApi({ faults: [savedFailure(500, { when: () => true })] })
  const billing = createBillingClient({ baseUrl: BASE_URL, scope: SCOPE, journal, fetch, retry: { baseDelayMs: 0 } })

  for (const operationId of ids) await billing.recordUsage({ meter: 'km', quantity: 1 }, { operationId })
  await billing.recordUsage({ meter: 'hours', quantity: 1 }, { operationId: 'key' })
  await billing.close()
  await journal.close()
  vi.setSystemTime(Date.now() + 3_600_000)
  await run(['evidence', '-', ...notApplied, '--subject', 'km'], ids.join('\n'))
  expect(await listStates()).toEqual([...UNCHANGED, 'rejected', 'rejected', 'rejected', 'unknown'])
})

test('does not take a quoted operation ID with a space for a title', { tags: 'full' }, async () => {
  const journal = sqliteJournal({ path: folder.file('journal.sqlite') })
  const billing = createBillingClient({ baseUrl: BASE_URL, scope: SCOPE, journal, fetch: createFakeApi().fetch })
  await billing.recordUsage({ meter: 'km', quantity: 1 }, { operationId: 'night shift' })
  await billing.close()
  await journal.close()
  const { stderr } = await run(['evidence', '-', ...notApplied], '"night shift"\nid\njob-1')
  expect(stderr).toContain('night shift: It is succeeded')
})

test('reports an unknown key, and records the others', async () => {
  const { code, stderr } = await run(['evidence', 'job-1', 'typo', 'job-3', ...notApplied, '--json'])
  expect(code).toBe(4)
  expect(jsonLines(stderr)).toMatchObject([{ error: { code: 'ERR_NOT_FOUND', ref: 'typo' } }])
  expect(await listStates()).toEqual(['rejected', 'unknown', 'rejected', 'succeeded'])
})

test('does not contradict a success in an unfiltered list', async () => {
  expect(await run(['evidence', '-', ...notApplied], await list())).toMatchObject({ code: 5 })
  expect(await listStates()).toEqual(['rejected', 'rejected', 'rejected', 'succeeded'])
})

test('does not overrule a recorded result', async () => {
  await run(['evidence', 'job-1', ...notApplied])
  const before = await list()
  expect(await run(['evidence', '-', ...applied], withReceipts(['job-1', 'ev_1']))).toMatchObject({ code: 5 })
  expect(await run(['evidence', '-', ...applied], withReceipts(['billed', 'ev_other']))).toMatchObject({ code: 5 })
  expect(await list()).toBe(before)
})

test('does not resolve a contradiction', async () => {
  await run(['evidence', 'billed', '--webhook', '--not-applied'])
  expect(await run(['evidence', '-', ...notApplied], 'billed')).toMatchObject({ code: 5 })
  expect(await listStates()).toContain('contradicted')
})

test('exits with 1 if an entry is still unknown', async () => {
  expect(await run(['evidence', 'job-1', 'job-2', '--look-up', '--not-found'])).toMatchObject({ code: 1 })
})

test('gives each entry its own receipt', async () => {
  const input = withReceipts(['job-1', 'ev_1'], ['job-2', 'ev_2'])
  expect(await run(['evidence', '-', ...applied], input)).toMatchObject({ code: 0 })
  expect(await run(['evidence', '-', ...applied], input)).toMatchObject({ code: 0 })
  expect(jsonLines(await list()).slice(0, 2)).toMatchObject([{ receiptId: 'ev_1' }, { receiptId: 'ev_2' }])
})

test.each<[string, string[], string]>([
  ['one --receipt for two entries', ['job-1', 'job-2', ...applied, '--receipt', '{"id":"ev_1"}'], ''],
  ['one --receipt for an entry and a typo', ['typo', 'job-2', ...applied, '--receipt', '{"id":"ev_1"}'], ''],
  [
    'one receipt on two lines',
    ['-', ...applied],
    withReceipts(['job-3', 'ev_3'], ['job-1', 'ev_1'], ['job-2', 'ev_1']),
  ],
  ['two receipts for one entry', ['-', ...applied], withReceipts(['job-1', 'ev_1'], ['usage:job-1', 'ev_2'])],
  ['a line without a receipt', ['-', ...applied], `${withReceipts(['job-1', 'ev_1'])}\njob-2`],
  ['a receipt with --not-applied', ['-', ...notApplied], withReceipts(['job-1', 'ev_1'])],
  ['a line that was cut off', ['-', ...notApplied], 'job-1\n{"key":"job'],
])('changes nothing for %s', async (_, args, input) => {
  expect(await run(['evidence', ...args], input)).toMatchObject({ code: 2 })
  expect(await listStates()).toEqual(UNCHANGED)
})

test.each(casesOfRun([[['job-1']], [['job-1', 'job-2', 'billed', 'typo']]]))(
  'a dry run for %j predicts the result',
  async (refs) => {
    const args = ['evidence', ...refs, ...notApplied]
    const dry = await run([...args, '--dry-run'])
    expect(await listStates()).toEqual(UNCHANGED)
    const real = await run(args)
    expect(dry.code).toEqual(real.code)
    expect(dry.stdout).toEqual(real.stdout.replaceAll('is now', 'would become'))
  },
)

test('a dry run reports evidence that comes too soon', async () => {
  vi.setSystemTime(Date.now() - 3_590_000)
  expect(await run(['evidence', 'job-1', ...notApplied, '--dry-run'])).toMatchObject({ code: 5 })
})
