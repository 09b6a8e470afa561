/** Validates and compares caller-chosen strings, such as operation IDs, scopes and meters. */
import { mustBe, throwInvalid } from '../../errors.ts'

const NAME_LIMITS = { minLength: 1, maxLength: 255 }
/** Control characters and lone surrogates. */
const INVALID_CHARACTER = /[\p{Control}\p{Surrogate}]/u
/** Invisible characters: spaces of any width, joiners, fillers, the empty Braille pattern. */
const INVISIBLE = /[\p{White_Space}\p{Default_Ignorable_Code_Point}\u2800]/gu
/**
 * Matches characters without a glyph, which `cleanName` removes. The capture group preserves joiners, variation
 * selectors and tags after a non-Latin character, because in emoji, Persian or Hindi they change what is shown
 * (https://www.unicode.org/reports/tr31/#Joining_Controls).
 */
const IGNORABLE =
  /([^\p{ASCII}\p{Script=Latin}\p{Default_Ignorable_Code_Point}\s][\p{Join_Control}\p{Variation_Selector}\u{e0020}-\u{e007f}]+)|[\p{Default_Ignorable_Code_Point}\u2800]/gu
/** What `String()` returns for a missing value. No version of billonce has accepted these as IDs. */
const MISSING_VALUES: readonly string[] = ['undefined', 'null', 'NaN', '[object Object]']
/**
 * What languages and spreadsheets print for a missing value, as a whole word within an ID. Matches `order-undefined`,
 * but not `order-nullam`, `None of the above` or `order-'null'`.
 */
const MISSING_PART =
  /(^|[^\p{L}\d'"])(undefined|null|NULL|None|nil|NaN|Invalid Date|\[object \w+\]|<no value>|#(?:N\/A|REF!|VALUE!))(?! ?[\p{L}\d'"])/gu

/**
 * Validates an ID that the caller chose. It is never truncated, because two IDs could then share a key.
 *
 * @throws {InvalidInputError} unless it has 1 to 255 UTF-16 code units, is not only spaces, and has no control characters
 *   or lone surrogates
 */
export function readName(value: unknown, field: string): string {
  mustBe(typeof value === 'string' && value.replace(INVISIBLE, ''), field, 'a non-empty string')
  assertValueAndLength(value, field, NAME_LIMITS)
  if (INVALID_CHARACTER.test(value)) throwInvalid(field, 'has a control character or a lone surrogate')
  return value
}

/**
 * Returns the 24 digits of a MongoDB ObjectId, and any other value as it is. It tests for the method, because each
 * driver has its own class. `String()` would also accept a whole document, whose string changes with its fields.
 */
export function parseObjectId<T>(value: T): T | string {
  const id = value as { readonly toHexString?: () => string } | null | undefined
  const digits = typeof id?.toHexString === 'function' && id.toHexString()
  return digits && /^[\da-f]{24}$/.test(digits) ? digits : value
}

/** Throws for a stringified missing value, and for a length outside the limits. */
export function assertValueAndLength(value: string, field: string, { minLength, maxLength }: typeof NAME_LIMITS): void {
  if (MISSING_VALUES.includes(value)) throwInvalid(field, `is '${value}': a value is missing`)
  if (value.length < minLength || value.length > maxLength)
    throwInvalid(field, `has ${value.length} characters; expected ${minLength} to ${maxLength}`)
}

/**
 * Finds a stringified missing value in an ID, such as `undefined` in `order-undefined`. Two orders could share such an
 * ID, and the second would count as paid. Skips matches that may be part of a real ID, as in `export:/dev/null`,
 * `seat:None:2026-12`, or a random ID that contains `_nil-`.
 */
export function findMissingValue(id: string): string | undefined {
  for (const { 0: match, 1: before, 2: part = '', index } of id.matchAll(MISSING_PART)) {
    const after = id.slice(index + match.length)
    // After `<`, the word is never part of a real ID: Go prints a missing value as `<nil>`.
    const mayBeReal =
      part === 'null' ? before === '/' : /^(None|NULL|nil)$/.test(part) && before !== '<' && /[\p{L}\d]/u.test(after)
    if (!mayBeReal) return part
  }
  return undefined
}

/** The first part of an ID that may be a missing value, including those that {@link findMissingValue} lets pass. */
export function findSuspiciousPart(name: string): string | undefined {
  return [...name.matchAll(MISSING_PART)][0]?.[2]
}

/** Removes invisible characters, trims the ID, and turns other white space into plain spaces. */
export function cleanName(name: string): string {
  return name.replace(IGNORABLE, '$1').replace(/\s/g, ' ').trim()
}

/** The ID, followed by the IDs that look the same: trimmed, cleaned, and each in the Unicode forms NFC and NFD. */
export function listLookAlikes(name: string): readonly string[] {
  if (/^[!-~]*$/.test(name)) return [name]
  const forms = [name, name.trim(), cleanName(name)]
  return [...new Set(forms.flatMap((text) => [text, text.normalize(), text.normalize('NFD')]))]
}

/** The invisible characters in an ID, such as `U+200B`. A plain space counts only if the ID is not trimmed. */
export function findHiddenCharacters(name: string): readonly string[] {
  const hidden = (name.match(INVISIBLE) ?? []).filter((character) => character !== ' ' || name !== name.trim())
  return [...new Set(hidden)].map(
    (character) => `U+${character.codePointAt(0)?.toString(16).toUpperCase().padStart(4, '0')}`,
  )
}
