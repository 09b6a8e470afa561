/** Reads a list of entries from stdin, for `evidence -`. */
import { parseReceived } from 'billonce/admin'
import { usageError } from '../errors.ts'
import { readTextFile } from './files.ts'

/** One entry that the user has named. */
export interface NamedEntry {
  readonly ref: string
  /** Tells apart the entries of several endpoints that have the same key. */
  readonly endpoint?: string | undefined
  readonly receipt?: object | undefined
}

/**
 * Reads one entry from each non-empty line. A line is a `<ref>`, or a JSON object with `key` as `list --json`
 * and `alerts --json` print it, which may also have a `receipt`. Throws a usage error if a line of JSON is malformed.
 */
export async function readRefLines(): Promise<NamedEntry[]> {
  const lines = (await readTextFile('list', '-')).split('\n').map((line) => line.trim())
  return lines.flatMap((line, index): NamedEntry[] => {
    if (!line.startsWith('{')) return line === '' ? [] : [{ ref: line }]
    const { key, endpoint, receipt }: Record<string, unknown> = { ...(parseReceived(line) as object | undefined) }
    const fail = (problem: string): Error => usageError(`Line ${index + 1} of stdin ${problem}. Nothing was changed.`)
    if (typeof key !== 'string') throw fail('is not a JSON object with a "key". With jq, pass -c and select(.key)')
    if (receipt !== undefined && (typeof receipt !== 'object' || receipt === null))
      throw fail('has a "receipt" that is not a JSON object')
    return [{ ref: key, endpoint: typeof endpoint === 'string' ? endpoint : undefined, receipt }]
  })
}
