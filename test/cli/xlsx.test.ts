/** `export` to .xlsx, read back by other programs. */
import { writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import ExcelJS from 'exceljs'
import { readSheet } from 'read-excel-file/node'
import { expect, onTestFinished, test } from 'vitest'
import { writeWorkbook } from '../../src/cli/output/xlsx.ts'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { casesOfRun } from '../support/length.ts'
import { BASE_URL, billonce, makeJournal, SCOPE, temporaryFolder } from './cli.ts'

inlineSqliteThread()

const READERS: Record<string, (file: string) => Promise<unknown[][]>> = {
  async ExcelJS(file) {
    const [sheet] = (await new ExcelJS.Workbook().xlsx.readFile(file)).worksheets
    const rows = sheet!.getRows(1, sheet!.rowCount)!
    return rows.map((row) => Array.from({ length: sheet!.columnCount }, (_, index) => row.getCell(index + 1).value))
  },
  'read-excel-file': (file) => readSheet(file, { trim: false }),
}

function setUpFolder() {
  const folder = temporaryFolder()
  onTestFinished(() => folder.remove())
  return { path: folder.file('journal.sqlite'), file: folder.file('out.xlsx') }
}

test.for(casesOfRun(Object.entries(READERS)))(
  '%s reads IDs as unchanged strings and amounts as numbers',
  { tags: 'full' },
  async ([, read]) => {
    const ids = [
      'Müller & <Söhne>',
      '=HYPERLINK("http://x")',
      '-NxPushId1',
      '1234567890123456789',
      '00123',
      '1-2',
      ' a;b,"c" ',
      '<![CDATA[7]]>',
    ]
    const quantities = ['3.5', '0.3333333333333333', '90071992547409930.5']
    const { path, file } = setUpFolder()
    const journal = sqliteJournal({ path })
    const fetch = async (): Promise<Response> => Response.json({ id: '007' })
    const billing = createBillingClient({ baseUrl: BASE_URL, scope: SCOPE, journal, fetch })
    for (const operationId of ids) await billing.charge({ amount: 450, currency: 'eur' }, { operationId })
    for (const quantity of quantities)
      await billing.recordUsage({ meter: 'calls', quantity }, { operationId: quantity })
    await billing.close()
    await journal.close()

    const { code } = await billonce(['export', '--journal', path, '-o', file])

    expect(code).toBe(0)
    const [head = [], ...rows] = await read(file)
    const readColumn = (name: string): unknown[] => rows.map((row) => row[head.indexOf(name)])
    expect(readColumn('operation')).toEqual([...ids, ...quantities])
    expect(readColumn('amount')).toEqual([...ids.map(() => 450), null, null, null])
    expect(readColumn('quantity')).toEqual([...ids.map(() => null), 3.5, 1 / 3, '90071992547409930.5'])
    expect(readColumn('receipt_id')).toEqual(rows.map(() => '007'))
  },
)

test.for(Object.entries(READERS))('%s opens a sheet with values that XML or Excel would change', async ([, read]) => {
  const { file } = setUpFolder()
  const parts: Uint8Array[] = []

  await writeWorkbook([[['a\u0000b\uffff', '_x0041_', 2 ** 53 - 1]]], async (bytes) => void parts.push(bytes))

  writeFileSync(file, Buffer.concat(parts))
  // Excel decodes `_x005F_` to an underscore. These readers may leave it.
  expect(await read(file)).toEqual([
    ['a\\u0000b\ufffd', expect.stringMatching(/^_(x005F_)?x0041_$/), '9007199254740991'],
  ])
})

test('waits for the disk before it reads more rows', { tags: 'full' }, async () => {
  let rowsRead = 0
  function* listBatches(): Generator<string[][]> {
    for (; rowsRead < 1_000_000; rowsRead += 1) yield [[crypto.randomUUID().repeat(10)]]
  }

  const writing = writeWorkbook(listBatches(), async () => {
    if (rowsRead === 0) return
    await sleep(1500)
    throw new Error('The disk is full.')
  })

  await expect(writing).rejects.toThrow('The disk is full.')
  expect(rowsRead).toBeLessThan(30_000)
})

test('throws for more rows than a sheet can have', { tags: 'full', timeout: 120_000 }, async () => {
  const writing = writeWorkbook([Array.from({ length: 1_048_577 }, () => [1])], async () => {})

  await expect(writing).rejects.toThrow('A sheet has at most 1,048,576 rows')
})

test('needs a file', { tags: 'full' }, async () => {
  const { path } = setUpFolder()
  await makeJournal(path)

  const { code, stderr } = await billonce(['export', '--journal', path, '--format', 'xlsx'])

  expect(code).toBe(2)
  expect(stderr).toContain('needs a file: -o')
})
