/** Amounts, quantities and currencies. Nothing here rounds a real fraction or changes a unit. */
import { mustBe, throwInvalid } from '../../errors.ts'

const MAX_FLOAT_ERROR = 1e-6

/**
 * Removes the floating-point error from an amount such as `19.99 * 100`, which is 1998.9999999999998. Any other value
 * is returned as it is, so that a real fraction fails validation.
 */
export function roundNearWhole<T>(value: T): T | number {
  if (typeof value !== 'number') return value

  // Adding 0 turns -0, as from 0.3 - 0.1 - 0.2, into 0.
  const whole = Math.round(value) + 0
  return Math.abs(value - whole) <= MAX_FLOAT_ERROR ? whole : value
}

/**
 * Validates an amount in minor units (1250 is 12.50 EUR and 1250 JPY), or in another `unit`.
 *
 * @throws {InvalidInputError} unless it is an integer from 1 to 2^53 - 1, apart from a floating-point error
 */
export function readAmount(given: unknown, field: string, unit = 'minor units'): number {
  const value = roundNearWhole(given)
  const example = unit === 'minor units' ? '. Pass the number 4999 for 49.99 USD, or 500 for 500 JPY' : ''
  mustBe(
    typeof value === 'number' && Number.isSafeInteger(value) && value >= 1,
    field,
    `a whole number of ${unit} from 1 to 2^53 - 1${example}`,
  )
  return value
}

/**
 * Reads a whole number that is a string or a BigInt, as `pg` returns a `bigint` column or a `sum()`, or that has a
 * floating-point error. Any other value is returned as it is, and fails validation. That includes a decimal object,
 * which prints 49.00 as `49`.
 */
export function parseAmount(amount: number): number {
  const given: unknown = amount
  const isWhole = typeof given === 'bigint' || (typeof given === 'string' && /^\d+$/.test(given))
  return isWhole ? Number(given) : roundNearWhole(amount)
}

/**
 * Validates a quantity: an integer from 0 to 2^53 - 1, or a decimal string such as `'0.25'` with at most 30 digits
 * before the point and 18 after it. A string is passed on unchanged, except that zeros after the 18th decimal are
 * dropped: PostgreSQL returns `1800 / 3600.0` with 20 decimals.
 */
export function readQuantity(value: unknown, field: string): number | string {
  if (typeof value === 'number' && Number.isSafeInteger(value) && value >= 0 && !Object.is(value, -0)) return value

  const decimal = typeof value === 'string' ? value.replace(/(\.\d{18})0+$/, '$1') : ''
  if (/^(0|[1-9]\d{0,29})(\.\d{1,18})?$/.test(decimal)) return decimal

  return throwInvalid(
    field,
    "must be a whole number from 0 to 2^53 - 1, or a decimal string such as '0.25' with at most 30 digits before the point and 18 after it",
  )
}

/**
 * Adds two quantities exactly.
 *
 * @returns a number if the sum is a safe integer, or else a decimal string without trailing zeros
 * @throws {InvalidInputError} if the sum has too many digits for a quantity
 */
export function addQuantities(a: number | string, b: number | string): number | string {
  const [first, second] = [String(a).split('.'), String(b).split('.')]
  const decimals = Math.max(first[1]?.length ?? 0, second[1]?.length ?? 0)
  const scaled = ([whole = '', rest = '']: readonly string[]): bigint => BigInt(whole + rest.padEnd(decimals, '0'))
  const digits = String(scaled(first) + scaled(second)).padStart(decimals + 1, '0')
  const whole = digits.slice(0, digits.length - decimals)
  const rest = digits.slice(digits.length - decimals).replace(/0+$/, '')
  if (rest === '' && Number.isSafeInteger(Number(whole))) return Number(whole)
  return readQuantity(rest === '' ? whole : `${whole}.${rest}`, 'quantity')
}

export function assertCurrencyFormat(value: unknown, field: string): asserts value is string {
  mustBe(typeof value === 'string' && /^([A-Z]{3}|[a-z]{3})$/.test(value), field, "an ISO 4217 code such as 'usd'")
}

let currencies: ReadonlySet<string> | undefined

/**
 * Validates an ISO 4217 code in upper or lower case against `Intl.supportedValuesOf`, and returns it unchanged. If the
 * runtime lacks that function, any three letters pass.
 *
 * @param options.anyCurrency also accept unknown codes, such as tokens or loyalty points
 */
export function readCurrency(value: unknown, field: string, { anyCurrency }: { anyCurrency: boolean }): string {
  if (anyCurrency && typeof value === 'string' && /^[A-Za-z0-9_-]{1,32}$/.test(value)) return value
  assertCurrencyFormat(value, field)
  if (typeof Intl === 'undefined' || typeof Intl.supportedValuesOf !== 'function') return value
  // Chromium 156 lacks these four current currencies, and Node 26 lacks VED.
  currencies ??= new Set([...Intl.supportedValuesOf('currency'), 'SLE', 'VED', 'XCG', 'ZWG'])
  if (!currencies.has(value.toUpperCase())) {
    throwInvalid(field, `'${value}' is an unknown currency. To allow it, pass anyCurrency: true`)
  }
  return value
}
