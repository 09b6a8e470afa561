/** Reads the values of the user's `order` in the forms in which databases return them. */
import { mustBe } from '../../core/errors.ts'
import { readSqlBoolean } from '../../core/util/sql-boolean.ts'

/** Returns a sentence for an error message if `parseAmount` has left a string, and otherwise `''`. */
export function explainAmountString(amount: unknown): string {
  return typeof amount === 'string'
    ? " The amount is a string with more than digits. If it has decimals, such as '49.00', convert it to minor units: 4900."
    : ''
}

export const UNPRICED_ERROR =
  'amount is 0, as in an empty cart or before a price is set. To give the order away, let order() also return free: true.'

/** Whether the amount is 0 although the shop has not called the order free. Once completed, it could never be paid. */
export function isUnpriced(amount: number, free: unknown): boolean {
  return amount === 0 && !readSqlBoolean(free)
}

/**
 * Zero in any notation, such as `0.00`, `$0.00` or MySQL's zero date, and the ways in which SQL spells false. `{}` is an
 * empty JSON column that the driver returns as a string.
 */
const ZERO_OR_NO = /^(?:[\s\0\p{Sc}0.,:+-]*|f|false|n|no|off|\{\})$/iu

/**
 * Whether `paid` says that the order is paid. A `count(*)` of `'0'` or a `BIT` in a Buffer is truthy, but means no.
 *
 * @throws {InvalidInputError} it is a promise, whose result is not known
 */
export function readPaid(paid: unknown): boolean {
  if (!paid) return false
  const { then, toString } = paid as { readonly then?: unknown; readonly toString?: unknown }
  mustBe(typeof then !== 'function', 'paid', 'a value and not a promise. Add await in order()')
  if (ArrayBuffer.isView(paid)) return !ZERO_OR_NO.test(new TextDecoder().decode(paid).trim())
  if (isEmpty(paid)) return false
  // oxlint-disable-next-line typescript/no-base-to-string -- a decimal object prints its number, and any other is paid
  return typeof toString !== 'function' || !ZERO_OR_NO.test(String(paid).trim())
}

/**
 * Whether no field is set at any depth, as in Mongoose's object for an unset nested path. An instance without fields,
 * such as a `Date`, keeps its value elsewhere, and is not empty.
 */
function isEmpty(value: unknown, parents: readonly unknown[] = []): boolean {
  if (value === null || value === undefined) return true
  if (typeof value !== 'object' || parents.includes(value)) return false

  const fields = Object.values(value)
  const isPlain = [null, Object.prototype, Array.prototype].includes(Object.getPrototypeOf(value) as object | null)
  return (isPlain || fields.length > 0) && fields.every((field) => isEmpty(field, [...parents, value]))
}
