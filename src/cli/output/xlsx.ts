/**
 * Writes an .xlsx workbook with one sheet (Office Open XML, ECMA-376). Cells are typed, so a spreadsheet does not round
 * an ID, turn it into a date or run it as a formula, whatever its locale.
 */
import { constants, crc32, deflateRawSync } from 'node:zlib'
import { usageError } from '../errors.ts'
import { escapeControls } from './format.ts'

type Cell = string | number | null
type Write = (bytes: Uint8Array) => Promise<void>

/** Excel's row limit for one sheet. */
const MAX_ROWS = 1_048_576

/** @param batches the rows, in chunks that fit in memory */
export async function writeWorkbook(batches: AsyncIterable<readonly (readonly Cell[])[]>, write: Write): Promise<void> {
  const zip = new Zip(write)
  for (const [name, text] of PARTS) await zip.add(name, [text])
  await zip.add('xl/worksheets/sheet1.xml', renderSheet(batches))
  await zip.end()
}

async function* renderSheet(batches: AsyncIterable<readonly (readonly Cell[])[]>): AsyncGenerator<string> {
  yield `<worksheet xmlns="${MAIN}"><sheetData>`
  let count = 0
  for await (const rows of batches) {
    count += rows.length
    if (count > MAX_ROWS) {
      throw usageError(
        'A sheet has at most 1,048,576 rows. Narrow the export with --from and --to, or use --format csv.',
      )
    }
    yield rows.map((row) => `<row>${row.map(renderCell).join('')}</row>`).join('')
  }
  yield '</sheetData></worksheet>'
}

function renderCell(value: Cell): string {
  if (value === null) return '<c/>'
  // Spreadsheets keep 15 significant digits, so larger numbers are written as strings.
  if (typeof value === 'number' && Math.abs(value) < 1e15) return `<c><v>${value}</v></c>`
  const text = escapeControls(String(value))
    // Escape the underscore in text like `_x0041_`, which Excel would decode as "A" (ECMA-376, part 1, 22.9.2.19).
    .replaceAll(/_(?=x[\da-f]{4}_)/gi, '_x005F_')
    .replaceAll(
      /[&<>\ufffe\uffff]/g,
      (character) => ({ '&': '&amp;', '<': '&lt;', '>': '&gt;' })[character] ?? '\ufffd',
    )
  return `<c t="inlineStr"><is><t xml:space="preserve">${text}</t></is></c>`
}

const MAIN = 'http://schemas.openxmlformats.org/spreadsheetml/2006/main'
const PACKAGE = 'http://schemas.openxmlformats.org/package/2006'
const DOCUMENT = 'http://schemas.openxmlformats.org/officeDocument/2006/relationships'
const TYPE = 'application/vnd.openxmlformats-officedocument.spreadsheetml'

const PARTS: readonly (readonly [name: string, text: string])[] = [
  [
    '[Content_Types].xml',
    `<Types xmlns="${PACKAGE}/content-types"><Default Extension="rels" ContentType="application/vnd.openxmlformats-package.relationships+xml"/><Override PartName="/xl/workbook.xml" ContentType="${TYPE}.sheet.main+xml"/><Override PartName="/xl/worksheets/sheet1.xml" ContentType="${TYPE}.worksheet+xml"/></Types>`,
  ],
  ['_rels/.rels', renderRelationship('officeDocument', 'xl/workbook.xml')],
  ['xl/_rels/workbook.xml.rels', renderRelationship('worksheet', 'worksheets/sheet1.xml')],
  [
    'xl/workbook.xml',
    `<workbook xmlns="${MAIN}" xmlns:r="${DOCUMENT}"><sheets><sheet name="billonce" sheetId="1" r:id="rId1"/></sheets></workbook>`,
  ],
]

function renderRelationship(type: string, target: string): string {
  return `<Relationships xmlns="${PACKAGE}/relationships"><Relationship Id="rId1" Type="${DOCUMENT}/${type}" Target="${target}"/></Relationships>`
}

/**
 * A streaming ZIP writer, so that a long export needs little memory. The format is specified in section 4.3 of
 * https://pkware.cachefly.net/webdocs/casestudies/APPNOTE.TXT.
 */
class Zip {
  readonly #out: Write
  readonly #directory: Buffer[] = []
  #offset = 0

  constructor(write: Write) {
    this.#out = write
  }

  async add(name: string, texts: Iterable<string> | AsyncIterable<string>): Promise<void> {
    const start = this.#offset
    // ZIP version 2.0, flag for "sizes follow the data", method deflate, and the timestamp 1980-01-01 00:00.
    const headerFields = [u16(20), u16(8), u16(8), u16(0), u16(0x21)]
    const lengths = [u16(name.length), u16(0)]
    await this.#write(u32(0x04034b50), ...headerFields, u32(0), u32(0), u32(0), ...lengths, Buffer.from(name))

    const dataStart = this.#offset
    let crc = 0
    let size = 0
    for await (const text of texts) {
      const bytes = Buffer.from(text)
      crc = crc32(bytes, crc)
      size += bytes.length
      // Z_SYNC_FLUSH ends on a byte boundary without closing the stream, so the next chunk can be appended.
      await this.#write(deflateRawSync(bytes, { finishFlush: constants.Z_SYNC_FLUSH }))
    }
    await this.#write(deflateRawSync(''))

    const sums = [u32(crc), u32(this.#offset - dataStart), u32(size)]
    await this.#write(u32(0x08074b50), ...sums)

    const place = [u16(0), u16(0), u16(0), u32(0), u32(start)]
    this.#directory.push(u32(0x02014b50), u16(20), ...headerFields, ...sums, ...lengths, ...place, Buffer.from(name))
  }

  async end(): Promise<void> {
    const start = this.#offset
    const count = u16(PARTS.length + 1)
    await this.#write(...this.#directory)
    await this.#write(u32(0x06054b50), u32(0), count, count, u32(this.#offset - start), u32(start), u16(0))
  }

  async #write(...parts: readonly Buffer[]): Promise<void> {
    const bytes = Buffer.concat(parts)
    this.#offset += bytes.length
    await this.#out(bytes)
  }
}

function u16(value: number): Buffer {
  const bytes = Buffer.alloc(2)
  bytes.writeUInt16LE(value)
  return bytes
}

function u32(value: number): Buffer {
  const bytes = Buffer.alloc(4)
  bytes.writeUInt32LE(value)
  return bytes
}
