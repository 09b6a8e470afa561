/** Reads the files that flags name: the config module, and text files. */
import { readFile } from 'node:fs/promises'
import { resolve } from 'node:path'
import { buffer } from 'node:stream/consumers'
import { pathToFileURL } from 'node:url'
import type { BillingClientOptions } from 'billonce'
import type { LookUp } from 'billonce/admin'
import { readText } from 'billonce/extend'
import { getErrorMessage, usageError } from '../errors.ts'

/** The exports of the module of `--config`. */
export interface Config {
  readonly options: Partial<BillingClientOptions>
  readonly lookUp: LookUp | undefined
}

const NO_CONFIG: Config = { options: {}, lookUp: undefined }
/** The first bytes of a ZIP archive, such as .xlsx and .ods, and of the older .xls. */
const OFFICE_SIGNATURES = ['504b0304', 'd0cf11e0']

/** Imports a config module. It exports client options as `default` or `options`, and optionally a `lookUp` function. */
export async function loadConfig(path: string | undefined): Promise<Config> {
  if (path === undefined) return NO_CONFIG
  // Check the encoding first, because Node silently replaces bytes that are not valid UTF-8.
  const bytes = await readFile(path).catch(() => new Uint8Array())
  const read = bytes[0] === 0xff || bytes[0] === 0xfe ? { looksLike: 'UTF-16' } : readText(bytes)
  if ('looksLike' in read) {
    throw usageError(`The config module ${path} is not in UTF-8. It looks like ${read.looksLike}. Save it as UTF-8.`)
  }
  let module: Record<string, unknown>
  try {
    module = (await import(pathToFileURL(resolve(path)).href)) as Record<string, unknown>
  } catch (error) {
    throw usageError(`The config module ${path} cannot be loaded: ${getErrorMessage(error)}`)
  }
  const exported = module['default'] ?? module['options'] ?? (module['lookUp'] === undefined ? undefined : {})
  if (typeof exported !== 'object' || exported === null) {
    throw usageError(`The config module ${path} must export client options, as its default export or as \`options\`.`)
  }
  const { lookUp: lookUpOption, ...options } = exported as Partial<BillingClientOptions> & { readonly lookUp?: unknown }
  const lookUp = module['lookUp'] ?? lookUpOption
  if (lookUp !== undefined && typeof lookUp !== 'function') {
    throw usageError(`\`lookUp\` of the config module ${path} must be a function.`)
  }
  // The client validates what `lookUp` returns.
  return { options, lookUp: lookUp as LookUp | undefined }
}

/**
 * Reads a text file or stdin, in UTF-8 or in UTF-16 with a byte order mark.
 *
 * @param what the kind of file, for messages
 * @param path the file, or `-` for standard input
 * @param format what the user should save a spreadsheet as
 */
export async function readTextFile(what: string, path: string, format = 'plain text'): Promise<string> {
  const name = path === '-' ? 'Standard input' : `The ${what} ${path}`
  let bytes: Uint8Array
  try {
    bytes = path === '-' ? await buffer(process.stdin) : await readFile(path)
  } catch (error) {
    throw usageError(`${name} cannot be read (${(error as NodeJS.ErrnoException).code}).`)
  }
  if (OFFICE_SIGNATURES.includes(Buffer.from(bytes.subarray(0, 4)).toString('hex'))) {
    throw usageError(`${name} looks like a binary file, such as an .xlsx spreadsheet. Save it as ${format}.`)
  }
  const read = readText(bytes)
  if ('looksLike' in read) {
    throw usageError(`${name} is not in UTF-8. It looks like ${read.looksLike}. Save it as UTF-8.`)
  }
  return read.text
}
