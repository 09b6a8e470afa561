/**
 * Reads and writes the text of batches. An item's body is kept exactly as it is in the text, because the receiver
 * compares the exact body of a key. receiver.ts handles the items.
 */
import type { Delivery } from './wire.ts'

/** One write of a batch. */
interface BatchedWrite {
  readonly key: string
  /** The exact text. */
  readonly body: string
}

/** @returns `undefined` if the text is not a batch, or a key could not be sent in a header */
export function readBatch(text: string): readonly BatchedWrite[] | undefined {
  if (!isJson(text)) return undefined
  const items = partsOf(fieldsOf(text).get('items') ?? '', '[').map((item) => {
    const fields = fieldsOf(item)
    const key: unknown = JSON.parse(fields.get('key') ?? 'null')
    const body = fields.get('body')
    return typeof key === 'string' && /^[\x20-\x7e]+$/.test(key) && body !== undefined ? { key, body } : undefined
  })
  return items.length > 0 && items.every((item) => item !== undefined) ? items : undefined
}

/** @returns the part of the batch's reply for one item; `''` if the item got no reply */
export function itemReply(key: string, delivery: Delivery): string {
  if (delivery.how !== 'reply') return ''
  const { status, headers, body } = delivery
  const own = Object.fromEntries(
    // The batch has the date. The content type is `application/json` by default.
    Object.entries(headers).filter(([name, value]) => name !== 'date' && value !== 'application/json'),
  )
  return `{"key":${JSON.stringify(key)},"status":${status},"headers":${JSON.stringify(own)}${isJson(body) ? `,"body":${body}` : ''}}`
}

function isJson(text: string): boolean {
  try {
    JSON.parse(text)
    return true
  } catch {
    return false
  }
}

/** Names and value texts of a JSON object; empty if the text is not an object. */
function fieldsOf(text: string): ReadonlyMap<string, string> {
  const parts = partsOf(text, '{')
  const fields = new Map<string, string>()
  for (let at = 0; at < parts.length; at += 2) fields.set(JSON.parse(parts[at] ?? '""') as string, parts[at + 1] ?? '')
  return fields
}

/** The texts of the items of a valid JSON list, or the names and values of an object in turn. */
function partsOf(text: string, opening: '[' | '{'): string[] {
  if (!text.trimStart().startsWith(opening)) return []
  const parts: string[] = []
  let depth = 0
  let start = 0
  // A string is skipped as a whole.
  for (const { 0: found, index } of text.matchAll(/"(?:[^"\\]|\\.)*"|[[\]{},:]/g)) {
    if (found === '[' || found === '{') depth += 1
    else if (found === ']' || found === '}') depth -= 1
    else if (depth > 1 || found.startsWith('"')) continue
    if (found === '[' || found === '{' ? depth === 1 : depth === 0 || found === ',' || found === ':') {
      const part = text.slice(start, index).trim()
      if (start > 0 && part !== '') parts.push(part)
      start = index + 1
    }
  }
  return parts
}
