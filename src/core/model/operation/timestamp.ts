/** Validates timestamps that callers pass. */
import { mustBe, throwInvalid } from '../../errors.ts'

/** March 1973. */
const MIN_PLAUSIBLE_MS = 1e11
/** The year 5138. */
const MAX_PLAUSIBLE_MS = 1e14
const ABOUT_TEN_YEARS_MS = 3e11

/** In `2026-11-30T18:00:59.123+01:30`, it captures `2026-11-30`, `18:00`, `59`, `123`, `+01` and `30`. */
const DATE_TIME = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d)(?::(\d\d)(?:\.(\d+))?)?(?:(Z$|[+-]\d\d)(?::?(\d\d))?)?)?$/

/**
 * Validates a Unix time in milliseconds, and throws if it seems to be in another unit. A value before March 1973 is
 * taken to be in seconds, and a value after the year 5138 in microseconds.
 *
 * @param nowMs the current time. If it is given, a value before March 1973 is rejected only if it is also about ten
 *   years or more in the past. This lets tests use a fake clock that starts in 1970.
 * @throws {InvalidInputError} if it is not a number, or is in another unit
 */
export function readAtMs(value: unknown, field: string, nowMs: number = Infinity): number {
  mustBe(typeof value === 'number' && Number.isFinite(value), field, 'Unix time in milliseconds')

  const isTooLarge = value > MAX_PLAUSIBLE_MS
  const isTooSmall = value < MIN_PLAUSIBLE_MS && nowMs - value > ABOUT_TEN_YEARS_MS
  if (isTooLarge || isTooSmall)
    throwInvalid(field, `is far from the current time, as if in ${isTooLarge ? 'micro' : ''}seconds; pass milliseconds`)
  return value
}

/**
 * Reads a `Date` or an RFC 3339 string (https://www.rfc-editor.org/rfc/rfc3339#section-5.6), also with PostgreSQL's
 * short offset, `+01`. Decimals beyond milliseconds are truncated, because rounding could move an event into the next
 * month. Rejects a string without a zone, which would mean another moment on another machine, and a day that does not
 * exist, which some engines move to the next month.
 *
 * @param nowMs see {@link readAtMs}
 * @returns Unix time in milliseconds
 * @throws {InvalidInputError} if it is not a valid `Date` or RFC 3339 string, or was made from a time in another unit
 */
export function readTimeMs(value: unknown, field: string, nowMs?: number): number {
  const atMs = isDate(value) ? value.getTime() : parseDateTime(value, field)
  mustBe(!Number.isNaN(atMs), field, 'a valid Date or RFC 3339 string, such as 2026-11-30T18:00:00Z')
  return readAtMs(atMs, field, nowMs)
}

/** Throws for a missing zone or a day that does not exist. Returns `NaN` for any other invalid value. */
function parseDateTime(value: unknown, field: string): number {
  const match = typeof value === 'string' && DATE_TIME.exec(value.toUpperCase())
  if (!match) return Number.NaN

  const [, day = '', time, seconds = '00', decimals = '', zone, zoneMinutes = '00'] = match
  if (!zone) throwInvalid(field, 'has no time zone. Add its offset, or Z for UTC, as in 2026-11-30T18:00:00+01:00')

  // For a date such as 31 February, some engines roll over to March and others return an invalid Date, whose JSON is
  // `null`. Neither contains the day that was given.
  if (!JSON.stringify(new Date(day)).includes(day)) throwInvalid(field, 'is a day that does not exist')

  const milliseconds = `${decimals}000`.slice(0, 3)
  const offset = zone === 'Z' ? zone : `${zone}:${zoneMinutes}`
  // The only format that all engines must parse: https://tc39.es/ecma262/#sec-date-time-string-format
  return Date.parse(`${day}T${time}:${seconds}.${milliseconds}${offset}`)
}

/**
 * Also matches a `Date` of another realm, which fails `instanceof`. Under Jest, that is every `Date` that Node itself
 * creates, as in `structuredClone`: https://github.com/jestjs/jest/issues/2549
 */
export function isDate(value: unknown): value is Date {
  return value instanceof Date || Object.prototype.toString.call(value) === '[object Date]'
}
