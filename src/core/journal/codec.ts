/**
 * The text in which every journal stores an entry, and the check that a stored text is an entry.
 *
 * The text is a JSON list without field names: half the size of an object, and a third less time to write. Its first
 * member is the number of the format. A newer format is refused and left unchanged. People edit databases, and disks
 * fail. So an entry is returned only if it has the shape that the engine relies on and agrees with the columns beside
 * it.
 */
import { JournalUnavailableError } from '../errors.ts'
import type { JsonObject, JsonValue } from '../model/values.ts'
import { isJsonObject, isWellFormed } from '../model/values.ts'
import type { JournalEntry } from '../model/entry.ts'
import { withoutSecrets } from '../model/verdict.ts'

/** The format that this version writes, and the newest that it reads. */
const FORMAT = 1

/** The fields that hold parts of a receiver's reply. */
const OF_REPLIES = ['receipt', 'nextAction', 'rejection', 'contradiction']

/** The columns that a journal keeps beside the text of an entry, under the names of the entry's fields. */
export type Columns = Readonly<Record<string, unknown>>

/**
 * Writes an entry as text, without the secrets of replies. Only the call that received them gets those.
 *
 * @throws {Error} the entry could not be read again. Losing one change is better than losing the entry
 */
export function encodeEntry(entry: JournalEntry): string {
  const wrong = problemOf(entry as unknown as JsonObject)
  if (wrong !== undefined) throw new Error(`Not written: ${wrong}.`)
  const { key, request, dialect, window } = entry
  const { method, path, contentType, body, headers, keyHeader } = request
  // Most headers contain the key itself, so it is not written twice.
  const value = keyHeader.value === key ? null : keyHeader.value
  // Three objects are written without field names too.
  const packed: Record<string, unknown> = {
    ...entry,
    request: [method, path, contentType, body, headers, keyHeader.name, value],
    dialect: [dialect.name, dialect.version],
    window: [window.names, window.startAtMs, window.lengthMs, window.marginMs],
  }
  for (const name of OF_REPLIES) {
    const said = packed[name]
    if (typeof said === 'object' && said !== null) packed[name] = withoutSecrets(said)
  }
  const list: unknown[] = [FORMAT, entry.state]
  for (const name of NAMES) list.push(packed[name])
  for (const name in STATES[entry.state]) list.push(packed[name])
  // Not in STATES: the receiver defines its content, so nothing in it is checked.
  if (entry.state === 'accepted') list.push(packed['nextAction'])
  return JSON.stringify(list)
}

/**
 * Reads a stored entry.
 *
 * @param columns the journal's columns beside the text; the entry must agree with them
 * @throws {JournalUnavailableError} with fault `newer-format` or `damaged`; the message does not quote the text, which
 *   holds a body
 */
export function decodeEntry(text: string, columns: Columns = {}): JournalEntry {
  let list: unknown
  try {
    list = JSON.parse(text)
  } catch {
    // The JSON error quotes the text, so it is not passed on as the cause.
    throw unreadable(columns, 'it is not JSON')
  }
  const format: unknown = Array.isArray(list) ? list[0] : undefined
  if (!isCount(format)) throw unreadable(columns, 'it has no format')
  if (format > FORMAT) throw unreadable(columns, `its format ${format} is newer`, 'newer-format')
  const entry = entryOf(list as readonly unknown[])
  const wrong = problemOf(entry)
  if (wrong !== undefined) throw unreadable(columns, wrong)
  for (const name in columns) {
    // Otherwise the engine would change another entry, or none, and retry for ever.
    if (columns[name] !== entry[name]) throw unreadable(columns, `its ${name} differs from its column`)
  }
  // problemOf has checked it field by field.
  return entry as unknown as JournalEntry
}

/** Turns the list back into named fields. The caller checks whether the result is an entry. */
function entryOf([, state, ...values]: readonly unknown[]): JsonObject {
  const entry: Record<string, unknown> = { state }
  let next = 0
  for (const name of NAMES) entry[name] = values[next++]
  if (isState(state)) for (const name in STATES[state]) entry[name] = values[next++]
  if (state === 'accepted') entry['nextAction'] = values[next] ?? null
  const listIn = (name: string): readonly unknown[] => (Array.isArray(entry[name]) ? (entry[name] as unknown[]) : [])
  const [method, path, contentType, body, headers, headerName, headerValue] = listIn('request')
  const [names, startAtMs, lengthMs, marginMs] = listIn('window')
  const [name, version] = listIn('dialect')
  const keyHeader = { name: headerName, value: headerValue ?? entry['key'] }
  entry['request'] = { method, path, contentType, body, headers, keyHeader }
  entry['dialect'] = { name, version }
  entry['window'] = { names, startAtMs, lengthMs, marginMs }
  // Every value comes from JSON.
  return entry as JsonObject
}

function problemOf(entry: JsonObject): string | undefined {
  const wrong = wrongOf(entry, SHAPE) ?? wrongOf(entry, STATES[entry['state'] as JournalEntry['state']])
  return wrong && `its ${wrong} is wrong`
}

/** A plain loop for speed: every change of an entry passes here. */
function wrongOf(entry: JsonObject, shape: Readonly<Record<string, Check>>): string | undefined {
  for (const name in shape) if (shape[name]?.(entry[name]) !== true) return name
  return undefined
}

function unreadable(
  { key }: Columns,
  why: string,
  fault: 'damaged' | 'newer-format' = 'damaged',
): JournalUnavailableError {
  const remedy = fault === 'damaged' ? 'Restore it, or ask the receiver about this key' : 'Update billonce'
  return new JournalUnavailableError(
    `The entry ${String(key)} cannot be read and was left unchanged: ${why}. ${remedy}.`,
    { fault },
  )
}

type Check = (value: JsonValue | undefined) => boolean

const isText: Check = (value) => typeof value === 'string' && value !== '' && isWellFormed(value)
const isString: Check = (value) => typeof value === 'string'
const isWhole: Check = Number.isSafeInteger
const isCount = (value: unknown): value is number => Number.isSafeInteger(value) && Number(value) >= 1
const isTime: Check = Number.isFinite
const isFlag: Check = (value) => typeof value === 'boolean'
const isState = (value: unknown): value is JournalEntry['state'] =>
  typeof value === 'string' && Object.hasOwn(STATES, value)
const listOf =
  (check: Check): Check =>
  (value) =>
    Array.isArray(value) && value.every(check)
const orNull =
  (check: Check): Check =>
  (value) =>
    value === null || check(value)
/** An object that has these fields. It may have others. */
const like = (shape: Readonly<Record<string, Check>>): Check => {
  return (value) => isJsonObject(value) && wrongOf(value, shape) === undefined
}
const isReceipt = like({ id: isText, reply: isJsonObject })
const isRejection = like({ kind: isText, behindKey: isFlag })

/** The fields of every entry, in the order in which they are written. Add a new field at the end, with a new format. */
const SHAPE: Readonly<Record<string, Check>> = {
  version: isWhole,
  key: isText,
  endpoint: isText,
  endpointNamed: isFlag,
  scope: isText,
  kind: isText,
  subject: orNull(isText),
  operationId: isText,
  revision: isCount,
  request: like({
    method: isText,
    path: isText,
    contentType: isText,
    body: orNull(isString),
    headers: isJsonObject,
    keyHeader: like({ name: isText, value: isText }),
  }),
  fingerprint: isJsonObject,
  expected: isJsonObject,
  volatileFields: listOf(isText),
  dialect: like({ name: isText, version: isWhole }),
  keyed: isFlag,
  longestRequestMs: isTime,
  namedAtMs: isTime,
  eventAtMs: orNull(isTime),
  mayPredateJournal: isFlag,
  window: like({
    names: (value) => value === 'shared' || value === 'own' || value === 'unique',
    startAtMs: orNull(isTime),
    lengthMs: isTime,
    marginMs: isTime,
  }),
  sendBeforeAtMs: orNull(isTime),
  acceptUntilAtMs: orNull(isTime),
  evidence: listOf(like({ source: isText, found: isText })),
  misses: isWhole,
  attemptsBegun: isWhole,
  attempts: listOf(like({ number: isWhole, beganAtMs: isTime })),
  droppedInDoubt: isWhole,
  lastAmbiguousAtMs: orNull(isTime),
  claim: orNull(like({ owner: isText, untilMs: isTime })),
  highestWallMs: isTime,
  contradiction: orNull(like({ word: isText, receipt: orNull(isReceipt), rejection: orNull(isRejection) })),
  state: isState,
}
/** `state` is written first, so it is not in this list. */
const NAMES = Object.keys(SHAPE).slice(0, -1)

/** The fields that each state adds, in the order in which they are written. */
const STATES: Readonly<Record<JournalEntry['state'], Readonly<Record<string, Check>>>> = {
  pending: { reason: isText, nextAttemptAtMs: isTime, notBeforeMs: isTime },
  sending: { reason: isText, nextAttemptAtMs: isTime, notBeforeMs: isTime },
  accepted: { receipt: isReceipt, progress: isText },
  unknown: { reason: isText, receipt: orNull(isReceipt) },
  succeeded: { receipt: isReceipt, settledAtMs: isTime },
  rejected: { rejection: isRejection, settledAtMs: isTime },
  canceled: { by: isText, settledAtMs: isTime },
}
