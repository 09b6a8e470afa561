/** Validators that the options of all modules share. */
import { mustBe, throwInvalid } from '../errors.ts'

/** Throws for an unknown option, because a misspelled one would silently leave the default in force. */
export function assertKnownOptions(options: object, known: readonly string[], prefix: string): void {
  assertObject(options, prefix.slice(0, -1) || 'options')
  const unknown = Object.keys(options).find((name) => !known.includes(name))
  if (unknown !== undefined) throwInvalid(prefix + unknown, 'is not an option')
}

export function assertObject(value: unknown, field: string): void {
  mustBe(typeof value === 'object' && value !== null, field, 'an object')
}

export function readMs<D extends number | undefined>(
  value: unknown,
  name: string,
  defaultMs: D,
  minMs: number,
  maxMs: number = 2 ** 31 - 1,
): number | D {
  if (value === undefined) return defaultMs
  const isRight = typeof value === 'number' && value >= minMs && value <= maxMs
  if (!isRight) throwInvalid(name, `must be a number of milliseconds from ${minMs} to ${maxMs}`)
  return value
}

export function readInteger<D extends number | undefined>(
  value: unknown,
  name: string,
  byDefault: D,
  min: number,
  max: number,
): number | D {
  if (value === undefined) return byDefault
  const isRight = typeof value === 'number' && Number.isInteger(value) && value >= min && value <= max
  if (!isRight) throwInvalid(name, `must be a whole number from ${min} to ${max}`)
  return value
}
