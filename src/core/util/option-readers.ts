/** Validators that the options of all modules share. */
import { mustBe, throwInvalid } from '../errors.ts'

/**
 * Throws for an unknown option, because a misspelled one would silently leave the default in force. The message names
 * the option that was probably meant, or else lists them all.
 *
 * @param alternatives what to use in place of names that are common in other libraries
 */
export function assertKnownOptions(
  options: object,
  known: readonly string[],
  prefix: string,
  alternatives: Readonly<Record<string, string>> = {},
): void {
  const unknown = findUnknownOption(options, known, prefix)
  if (unknown === undefined) return

  const isSimilar = (name: string): boolean => name.toLowerCase() === unknown.toLowerCase().replace(/[_-]/g, '')
  const suggestion = known.find(isSimilar) ?? Object.entries(alternatives).find(([name]) => isSimilar(name))?.[1]
  const advice = suggestion ? `Use ${suggestion}` : `The options are ${known.join(', ')}`
  throwInvalid(prefix + unknown, `is not an option. ${advice}`)
}

/** Like {@link assertKnownOptions}, without the advice, which every customer of a payment page would have to download. */
export function assertKnownPageOptions(options: object, known: readonly string[]): void {
  const unknown = findUnknownOption(options, known, '')
  if (unknown !== undefined) throwInvalid(unknown, 'is not an option')
}

function findUnknownOption(options: object, known: readonly string[], prefix: string): string | undefined {
  assertObject(options, prefix.slice(0, -1) || 'options')
  return Object.keys(options).find((name) => !known.includes(name))
}

export function assertObject(value: unknown, field: string, expected = 'an object'): void {
  mustBe(typeof value === 'object' && value !== null, field, expected)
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
