/** Canonical JSON (RFC 8785): equal data gives the same string, whatever the order of its properties. */
import { isJsonObject } from './json.ts'
import type { JsonValue } from './json.ts'

/** Sorts properties by UTF-16 code units. `JSON.stringify` already formats numbers and strings as RFC 8785 requires. */
export function toCanonicalJson(value: JsonValue): string {
  if (Array.isArray(value)) return `[${value.map(toCanonicalJson).join(',')}]`
  if (!isJsonObject(value)) return JSON.stringify(value)
  const members = Object.keys(value)
    .sort()
    .map((name) => `${JSON.stringify(name)}:${toCanonicalJson(value[name] ?? null)}`)
  return `{${members.join(',')}}`
}
