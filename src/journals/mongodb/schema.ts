/** The indexes of the journal's collection, and the header that says what it is. */
import { JournalUnavailableError } from '../../core/errors.ts'
import { assertReadableFormat } from '../remote.ts'
import { SEE_REPAIR } from './collection.ts'
import type { Collection } from './collection.ts'
import type { OperationDocument } from './documents.ts'
import { shareRead } from './share-read.ts'

/** The format of the collection and its documents. */
const FORMAT = 1

/** None is sparse, because the strict Stable API refuses the hint of such an index. */
const INDEXES = [
  { name: 'keys', key: { keys: 1 }, unique: true },
  { name: 'newest', key: { 'newest.lists': 1, 'newest.position': 1 } },
  { name: 'earlier', key: { 'earlier.lists': 1, 'earlier.position': 1 } },
]
/** Only an application with a search needs these. Building them at its start would delay every other one's first call. */
const SUCCESS_INDEXES = [
  { name: 'settled', key: { 'newest.lists': 1, 'newest.kind': 1, 'newest.state': 1, 'newest.prunableFromMs': 1 } },
  {
    name: 'earlier_settled',
    key: { 'earlier.lists': 1, 'earlier.kind': 1, 'earlier.state': 1, 'earlier.prunableFromMs': 1 },
  },
]

const HEADER_ID = 'header'

interface Header {
  readonly _id: typeof HEADER_ID
  readonly format: number
  readonly bornAtMs: number
  /** The `namedAtMs` of the newest removed entry, by `toFieldName` of its kind. */
  readonly removed?: Readonly<Record<string, number>>
}

export interface OpenCollection {
  readonly collection: Collection
  /** Tells this journal from one that has replaced it. */
  readonly bornAtMs: number
  readonly readHeader: () => Promise<Header | undefined>
  /** Builds the indexes of `listSuccesses`, unless they exist. */
  readonly indexSuccesses: () => Promise<void>
}

/** Checks the format, and creates what is missing. A complete journal is only read. */
export async function openCollection(collection: Collection): Promise<OpenCollection> {
  let header = await readHeader(collection)
  if (header) assertReadableFormat(header.format, FORMAT)

  const indexes = await collection.listIndexes()
  // Every index and query inherits the collection's collation, under which two different keys could be equal.
  if (indexes.some(({ name, collation }) => name === '_id_' && collation)) throwForeign('has a collation')

  const createMissing = async (wanted: readonly { name: string; key: object }[]): Promise<void> => {
    const missing = wanted.filter(({ name }) => !indexes.some((index) => index.name === name))
    if (missing.length > 0) await collection.createIndexes(missing)
    indexes.push(...missing)
  }
  await createMissing(INDEXES)

  if (!header) {
    // If another process is first, its header counts.
    await collection.insert({ _id: HEADER_ID, keys: [HEADER_ID], format: FORMAT, bornAtMs: Date.now() })
    header = await readHeader(collection)
  }
  if (header?.format !== FORMAT || !Number.isFinite(header.bornAtMs)) throwForeign('has no readable header')
  return {
    collection,
    bornAtMs: header.bornAtMs,
    readHeader: shareRead(() => readHeader(collection)),
    indexSuccesses: shareRead(() => createMissing(SUCCESS_INDEXES)),
  }
}

/** Returns the operations that match any condition. It fetches the header too, because a dropped collection looks empty. */
export async function findOperations(
  open: OpenCollection,
  conditions: readonly object[],
): Promise<OperationDocument[]> {
  const found = await open.collection.read<Header | OperationDocument>([
    { $match: { $or: [{ _id: HEADER_ID }, ...conditions] } },
  ])
  assertSameJournal(open, found.find(isHeader))
  return found.filter((document): document is OperationDocument => !isHeader(document))
}

export async function assertIntact(open: OpenCollection): Promise<void> {
  assertSameJournal(open, await open.readHeader())
}

export async function readKnownSinceMs(open: OpenCollection, kind: string): Promise<number> {
  const header = await open.readHeader()
  assertSameJournal(open, header)
  return Math.max(open.bornAtMs, header?.removed?.[toFieldName(kind)] ?? 0)
}

export async function raiseKnownSince({ collection }: OpenCollection, kind: string, atMs: number): Promise<void> {
  await collection.update({ _id: HEADER_ID }, { $max: { [`removed.${toFieldName(kind)}`]: atMs } })
}

async function readHeader(collection: Collection): Promise<Header | undefined> {
  return (await collection.read<Header>([{ $match: { _id: HEADER_ID } }]))[0]
}

function isHeader(document: Header | OperationDocument): document is Header {
  return document._id === HEADER_ID
}

function assertSameJournal({ bornAtMs }: OpenCollection, header: Header | undefined): void {
  if (header?.bornAtMs === bornAtMs) return
  throw new JournalUnavailableError(
    `The collection billonce_journal was renamed, dropped, emptied or replaced. ${SEE_REPAIR}`,
    { fault: 'damaged' },
  )
}

/** A kind may contain `.` or `$`, or be `__proto__`. */
function toFieldName(kind: string): string {
  return `kind:${encodeURIComponent(kind).replaceAll('.', '%2E')}`
}

function throwForeign(problem: string): never {
  throw new JournalUnavailableError(`The collection billonce_journal ${problem}. ${SEE_REPAIR}`, { fault: 'foreign' })
}
