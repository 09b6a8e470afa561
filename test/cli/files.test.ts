/** Input files in the encodings and formats that editors, shells and Windows produce. */
import { truncateSync, writeFileSync } from 'node:fs'
import { afterAll, describe, expect, test, vi } from 'vitest'
import { loadConfig } from '../../src/cli/input/config.ts'
import { readTextFile } from '../../src/cli/input/files.ts'
import { readSendSettings } from '../../src/cli/input/credentials.ts'
import { temporaryFolder } from './cli.ts'

const folder = temporaryFolder()
afterAll(() => folder.remove())
let count = 0
function fileOf(content: string | Uint8Array, end = 'txt'): string {
  count += 1
  const path = folder.file(`${count}.${end}`)
  writeFileSync(path, content)
  return path
}

const utf16 = (text: string): Buffer => Buffer.from(`\uFEFF${text}`, 'utf16le')
const latin1 = (text: string): Buffer => Buffer.from(text, 'latin1')
const refused = (message: RegExp): unknown =>
  expect.objectContaining({ code: 'ERR_USAGE', message: expect.stringMatching(message) as string })

describe('readTextFile', () => {
  const json = '{"id":"ch_1","name":"Müller"}'
  test.each([
    ['UTF-8', json],
    ['UTF-8 with a byte order mark', `\uFEFF${json}`],
    ['UTF-16, as PowerShell writes it', utf16(json)],
    ['big-endian UTF-16', utf16(json).swap16()],
  ])('decodes %s', async (_, content) => {
    expect(await readTextFile('receipt file', fileOf(content))).toBe(json)
  })

  test.each([
    ['Windows-1252', latin1(json)],
    ['Windows-1252 after the byte order mark of UTF-8', latin1(`\u00ef\u00bb\u00bf${json}`)],
    ['UTF-16 without a byte order mark', utf16('{"id":"ch_1"}').subarray(2)],
    ['UTF-16 that ends in half a character', utf16(json).subarray(0, -1)],
    ['UTF-32', latin1('\u00ff\u00fe\0\0a\0\0\0')],
    ['a spreadsheet', latin1('PK\u0003\u0004\u0014\0 workbook')],
  ])('rejects %s, and says how to save the file', async (_, content) => {
    const path = fileOf(content)
    const message = /is not text in UTF-8.*Save it as plain text in UTF-8/
    await expect(readTextFile('receipt file', path)).rejects.toEqual(refused(message))
    await expect(readTextFile('receipt file', path)).rejects.toThrow(`The receipt file ${path} `)
  })
})

test('reads a file of 8 MiB, and rejects a larger one', { tags: 'full' }, async () => {
  const text = 'x'.repeat(8 * 2 ** 20)
  expect((await readTextFile('receipt file', fileOf(text))).length).toBe(text.length)
  await expect(readTextFile('receipt file', fileOf(`${text}x`))).rejects.toEqual(refused(/larger than 8 MiB/))
})

test('rejects a huge file as the config module', { tags: 'full' }, async () => {
  const path = fileOf('', 'js')
  truncateSync(path, 257 * 2 ** 20)
  await expect(loadConfig(path)).rejects.toEqual(refused(/larger than 256 MiB/))
})

describe('credentials', () => {
  const TOKEN = 'sk_live_credential'
  const line = `authorization: Bearer ${TOKEN}`
  const headersOf = async (flags: Parameters<typeof readSendSettings>[0]): Promise<unknown> =>
    (await readSendSettings(flags, { options: {}, lookUp: undefined })).credentials
  const right = { authorization: `Bearer ${TOKEN}` }

  test.each<[string, string | Uint8Array]>([
    ['a byte order mark', `\uFEFF${line}`],
    ['UTF-16 and CRLF line endings', utf16(`${line}\r\n`)],
    ['a line in quotes', `'${line}'\n`],
    ['a value in quotes', `authorization: "Bearer ${TOKEN}"`],
    ['a no-break space', `authorization: Bearer\u00A0${TOKEN}`],
    ['comments', `# Ada's key\n  # of 2031\n\n${line} # until May, Ada's`],
  ])('reads a credentials file with %s', async (_, content) => {
    expect(await headersOf({ credentialsFile: fileOf(content) })).toEqual(right)
  })

  test('keeps a # that is quoted or follows a letter', async () => {
    const file = fileOf(`x-note: "order #5"\nx-colour: a#b`)
    expect(await headersOf({ credentialsFile: file })).toEqual({ 'x-note': 'order #5', 'x-colour': 'a#b' })
    expect(await headersOf({ header: ['x-note: order #5'] })).toEqual({ 'x-note': 'order #5' })
  })

  test('strips the quotes and comment that a Docker env file leaves in a variable', async () => {
    vi.stubEnv('BILLING_AUTH', `"${line}" # of Ada`)
    expect(await headersOf({ headerEnv: ['BILLING_AUTH'] })).toEqual(right)
    vi.unstubAllEnvs()
  })

  test.each<[string, string | Uint8Array, RegExp]>([
    ['no content', '\uFEFF\r\n', /has no header. Write a line such as/],
    ['only comments', `# ${line}\n`, /has no header/],
    ['a header without a value', 'authorization:\n', /without its secret/],
    ['a missing token', 'authorization: Bearer \n', /without its secret/],
    ['shell export syntax', `export BILLING_AUTH="${line}"\n`, /a name, a colon and a value/],
    ['no header in JSON', '{"headers":{},"scope":"org_42/live"}', /must contain lines/],
    ['an empty header in JSON', '{"headers":{"authorization":""}}', /without its secret/],
    ['an invisible character in a value', `${line}\u200b`, /header value with the character U\+200B/],
    [
      'an invisible character in a JSON value',
      `{"headers":{"authorization":"${TOKEN}\u200b"}}`,
      /header value with the character U\+200B/,
    ],
    ['a line break in JSON', `{"headers":{"authorization":"a\\n${TOKEN}"}}`, /header value with a line break/],
    ['an invisible character in a name', `\u200b${line}`, /header name with the character U\+200B/],
    [
      'a colon in a name in JSON',
      `{"headers":{"authorization:":"${TOKEN}"}}`,
      /header name with the character U\+003A/,
    ],
    [
      'curly quotes in JSON',
      `{"headers":{\n“authorization”:"${TOKEN}"}}`,
      /not valid JSON.*U\+201C at line 2, column 1/,
    ],
    ['curly quotes around a value', `{"headers":{"a":“${TOKEN}”}}`, /not valid JSON.*U\+201C at line 1, column 17/],
    ['a no-break space in JSON', `{"headers":\u00a0{"a":"${TOKEN}"}}`, /not valid JSON.*U\+00A0 at line 1, column 12/],
    ['an invisible character before JSON', `\u200b{"headers":{"a":"${TOKEN}"}}`, /not valid JSON.*U\+200B at line 1/],
    ['a wrapped token in JSON', `{"headers":{"a":"${TOKEN}\n1"}}`, /not valid JSON.*a line break at line 1, column 36/],
    ['a token without quotes', `{"headers":{"a":${TOKEN}}}`, /not valid JSON.*letter or digit at line 1, column 17/],
    ['truncated JSON', `{"headers":{"a":"${TOKEN}"}`, /not valid JSON.*closing brace is missing/],
    ['Windows-1252', latin1(`# für Müller\n${line}`), /not text in UTF-8/],
  ])('rejects a credentials file with %s, without printing the token', async (_, content, message) => {
    const given = headersOf({ credentialsFile: fileOf(content) })
    await expect(given).rejects.toEqual(refused(message))
    await expect(given).rejects.not.toThrow(TOKEN)
  })
})

describe('loadConfig', () => {
  const source = `export default { scope: 'Müller/live' }\n`
  test('loads a config module with a byte order mark', async () => {
    expect((await loadConfig(fileOf(`\uFEFF${source}`, 'mjs'))).options.scope).toBe('Müller/live')
  })
  test.each([
    ['Windows-1252', latin1(source)],
    ['UTF-16', utf16(source)],
  ])('rejects a config module in %s, which Node would misread', async (_, content) => {
    await expect(loadConfig(fileOf(content, 'mjs'))).rejects.toEqual(refused(/not in UTF-8. Save it as UTF-8/))
  })
})
