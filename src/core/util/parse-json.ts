/** Parses JSON from servers, webhooks and files without losing digits. */
import type { JsonValue } from './json.ts'

/**
 * Parses external JSON. A number that JavaScript would round, or that is above 2^53 - 1, becomes a string with all its
 * digits. A byte order mark is ignored.
 *
 * @returns `undefined` for invalid JSON, or for more than 1,000 levels of nesting. Deeper nesting could overflow the
 *   stack when the value is stored.
 */
export function parseReceived(source: string): JsonValue | undefined {
  try {
    // `trim` also removes a byte order mark.
    const text = source.trim()
    const value = JSON.parse(text) as JsonValue

    // Fast path: the string is too short to exceed the nesting limit, and has no number that could be rounded.
    if (text.length < 2000 && !/\de|[\d.]{16}/i.test(text)) return value

    let isInString = false
    let depth = 0
    // A number with fewer than 16 digits and without an exponent is exact.
    const exact = text.replaceAll(/\\.|["[\]{}]|-?\d[\d.]*e[+-]?\d+|-?[\d.]{16,}/gi, (token) => {
      if (token === '"') isInString = !isInString
      else if (isInString) return token
      else if ('[{'.includes(token)) {
        if (++depth > 1000) throw new Error()
      } else if (']}'.includes(token)) depth -= 1
      else if (losesPrecision(token)) return `"${token}"`
      return token
    })
    return exact === text ? value : (JSON.parse(exact) as JsonValue)
  } catch {
    return undefined
  }
}

/** Returns an ID as a string, since some servers use numeric IDs. `undefined` if the value is not an ID. */
export function parseId(value: unknown): string | undefined {
  return typeof value === 'number' || (typeof value === 'string' && value !== '') ? String(value) : undefined
}

function losesPrecision(text: string): boolean {
  const value = Number(text)
  if (Math.abs(value) > Number.MAX_SAFE_INTEGER) return true
  return String(value) !== text && normalizeDecimal(String(value)) !== normalizeDecimal(text)
}

/**
 * Normalizes a decimal without losing digits, so that `0.250`, `0.25` and `25e-2` give the same string.
 *
 * @returns `undefined` if the string is not a JSON number
 */
export function normalizeDecimal(text: string): string | undefined {
  const [, sign, whole, fraction = '', exponent = '0'] =
    /^(-?)(0|[1-9]\d*)(?:\.(\d+))?(?:[eE]([+-]?\d+))?$/.exec(text) ?? []
  if (whole === undefined) return undefined
  const digits = (whole + fraction).replace(/^0+/, '')
  // A regular expression would take quadratic time on a number with many inner zeros.
  let end = digits.length
  while (digits[end - 1] === '0') end -= 1
  return digits && `${sign}${digits.slice(0, end)}e${Number(exponent) - fraction.length + digits.length - end}`
}
