/** Parses parameters like Stripe's v1 API: form-encoded, with brackets for nesting. Unknown names are rejected. */
import { malformed } from './errors.ts'

/** Parameters by name. An empty string unsets a field. */
export interface Params {
  readonly [name: string]: string | Params
}

/** `metadata[order]=42` becomes `{ metadata: { order: '42' } }`. */
export function parseForm(text: string): Params {
  const params: Record<string, unknown> = Object.create(null) as Record<string, unknown>
  for (const [name, value] of new URLSearchParams(text)) {
    const path = [name.replace(/\[.*$/s, ''), ...[...name.matchAll(/\[([^\]]*)\]/g)].map((match) => match[1] ?? '')]
    const last = path.pop() ?? ''
    let place = params
    for (const step of path) {
      if (typeof place[step] !== 'object') place[step] = Object.create(null)
      place = place[step] as Record<string, unknown>
    }
    // Empty brackets append to a list: `expand[]=a&expand[]=b` equals `expand[0]=a&expand[1]=b`.
    place[last === '' ? String(Object.keys(place).length) : last] = value
  }
  return params as Params
}

/**
 * @param within the name of the parent parameter; `''` at the top level
 * @throws {ApiError} 400 for an unknown or removed parameter
 */
export function checkNames(params: Params, known: readonly string[], within = ''): void {
  for (const name of Object.keys(params)) {
    if (name === 'payment_method_types') {
      const message = 'payment_method_types is no longer supported. Use allowed_payment_method_types instead.'
      throw malformed(message, { code: 'payment_method_types_no_longer_supported', param: name })
    }
    if (!known.includes(name)) {
      const param = within === '' ? name : `${within}[${name}]`
      throw malformed(`Received unknown parameter: ${param}`, { code: 'parameter_unknown', param })
    }
  }
}

/** Reads a string; `undefined` if it is missing or empty. */
export function readString(params: Params, name: string): string | undefined {
  const value = params[name]
  if (typeof value === 'object') throw malformed(`Invalid string: ${name}`, { param: name })
  return value === '' ? undefined : value
}

export function requireString(params: Params, name: string): string {
  const value = readString(params, name)
  if (value === undefined) {
    throw malformed(`Missing required param: ${name}.`, { code: 'parameter_missing', param: name })
  }
  return value
}

/**
 * Reads a string that must be one of `choices`; `undefined` if it is missing.
 *
 * @param param the full name to report in the error, for a nested parameter
 */
export function readChoice<T extends string>(
  params: Params,
  name: string,
  choices: readonly T[],
  param: string = name,
): T | undefined {
  const value = readString(params, name)
  const choice = choices.find((item) => item === value)
  if (value === undefined || choice !== undefined) return choice
  throw malformed(`Invalid ${param}: must be one of ${choices.join(', ')}`, { param })
}

/** Reads a list of strings, each one of `choices`; `undefined` if it is missing or empty. */
export function readChoices<T extends string>(params: Params, name: string, choices: readonly T[]): T[] | undefined {
  const part = readObject(params, name)
  const list = Object.keys(part).flatMap((index) => readChoice(part, index, choices, `${name}[${index}]`) ?? [])
  return list.length === 0 ? undefined : list
}

/** Reads the nested parameters under `name`; `{}` if there are none. */
export function readObject(params: Params, name: string): Params {
  const value = params[name] ?? ''
  if (typeof value === 'object') return value
  if (value === '') return {}
  throw malformed('Invalid object', { param: name })
}

/**
 * Checks that a parameter has these fields.
 *
 * @param paths separated by spaces, such as `billing_details.email`
 * @throws {ApiError} 400 `parameter_missing`
 */
export function requireFields(params: Params, name: string, paths: string = ''): void {
  for (const path of paths.split(' ').filter(Boolean)) {
    const steps = path.split('.')
    const last = steps.pop() ?? ''
    const place = steps.reduce(readObject, readObject(params, name))
    if (readString(place, last) === undefined) {
      const param = `${name}[${path.replaceAll('.', '][')}]`
      throw malformed(`Missing required param: ${param}.`, { code: 'parameter_missing', param })
    }
  }
}

/** Reads an integer; `undefined` if it is missing. */
export function readInteger(params: Params, name: string): number | undefined {
  const value = readString(params, name)
  if (value === undefined) return undefined
  if (!/^-?\d{1,15}$/.test(value)) {
    throw malformed(`Invalid integer: ${value}`, { code: 'parameter_invalid_integer', param: name })
  }
  return Number(value)
}

export function readBoolean(params: Params, name: string): boolean {
  const value = readString(params, name)
  if (value !== undefined && value !== 'true' && value !== 'false') {
    throw malformed(`Invalid boolean: ${value}`, { param: name })
  }
  return value === 'true'
}

/** Reads a flat map of strings; `{}` if it is missing. */
export function readMap(params: Params, name: string): Record<string, string> {
  const value = readObject(params, name)
  return Object.fromEntries(Object.keys(value).map((key) => [key, readString(value, key) ?? '']))
}

/** @throws {ApiError} 400 for more than 50 keys, a key of more than 40 characters, or a value of more than 500 */
export function readMetadata(params: Params): Record<string, string> {
  const metadata = readMap(params, 'metadata')
  const entries = Object.entries(metadata)
  if (entries.length > 50) throw malformed('Metadata can have up to 50 keys.', { param: 'metadata' })
  for (const [name, value] of entries) {
    if (name.length > 40 || value.length > 500) {
      throw malformed('Metadata keys can have up to 40 characters and values up to 500.', {
        param: `metadata[${name}]`,
      })
    }
  }
  return metadata
}

/** Whether each of the fields equals the filter of the same name, if the request has one. */
export function matchesFilters(filters: Params, fields: Readonly<Record<string, string>>): boolean {
  return Object.entries(fields).every(([name, value]) => (readString(filters, name) ?? value) === value)
}
