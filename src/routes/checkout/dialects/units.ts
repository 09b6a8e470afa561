/** Converts between our amounts, which are in the minor units of ISO 4217, and those of a provider. */
import { mustBe } from '../../../core/errors.ts'

/**
 * https://www.six-group.com/en/products-services/financial-information/data-standards.html
 * `Intl.NumberFormat` is no substitute: it shows no decimals for HUF, IDR, COP, IQD and others that have some.
 */
const NO_DECIMALS = /^(bif|clp|djf|gnf|isk|jpy|kmf|krw|pyg|rwf|ugx|vnd|vuv|xaf|xof|xpf)$/i
const THREE_DECIMALS = /^(bhd|iqd|jod|kwd|lyd|omr|tnd)$/i

export function getDecimals(currency: string): 0 | 2 | 3 {
  if (NO_DECIMALS.test(currency)) return 0
  return THREE_DECIMALS.test(currency) ? 3 : 2
}

/** @throws {InvalidInputError} the currency has three decimals, and the last digit of the amount is not 0 */
export function assertWholeHundredths(amount: number, currency: string, provider: string): void {
  const expected = `a multiple of 10, because ${provider} takes ${currency.toUpperCase()} only in hundredths`
  mustBe(getDecimals(currency) < 3 || amount % 10 === 0, 'amount', expected)
}

/** Writes 1999 as `19.99` for EUR, and as `1999` for JPY. */
export function toDecimalString(amount: number, currency: string): string {
  const decimals = getDecimals(currency)
  const digits = String(amount).padStart(decimals + 1, '0')
  return decimals === 0 ? digits : `${digits.slice(0, -decimals)}.${digits.slice(-decimals)}`
}

/** The reverse of {@link toDecimalString}. It shifts the exponent, because `19.99 * 100` is not 1999. */
export function parseDecimalString(value: string, currency: string): number {
  return Number(`${value}e${getDecimals(currency)}`)
}
