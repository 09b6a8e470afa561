/** Puts a write's parameters into a path such as `users/{account}/credits`. */
import { mustBe } from '../../errors.ts'
import { findField } from '../../util/json.ts'
import type { JsonObject } from '../../util/json.ts'

/**
 * Replaces each `{name}` with that parameter. `{metadata.order}` reads a nested one, and `{operationId}` is the
 * operation ID.
 *
 * @throws {InvalidInputError} with the name of a parameter that is missing, or that cannot be part of a URL
 */
export function fillPath(template: string, fields: JsonObject, operationId: string): string {
  const values = { operationId, ...fields }
  return template.replace(/\{([^{}]+)\}/g, (_, name: string) => encodeSegment(findField(values, name), name))
}

/**
 * Encodes a value so that it stays one segment of a path. No encoding can protect `.` and `..`, which URL parsers
 * resolve even as `%2e` (https://url.spec.whatwg.org/#single-dot-path-segment).
 */
export function encodeSegment(value: unknown, field: string): string {
  const text = typeof value === 'string' || Number.isFinite(value) ? String(value) : ''
  mustBe(
    !/^\.{0,2}$/.test(text),
    field,
    "a number, or a string other than '', '.' and '..', because it goes into the URL",
  )
  return encodeURIComponent(text)
}
