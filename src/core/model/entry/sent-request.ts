/** An entry's request as the application gets it, in `onSettled` and from `listEntries`. */
import type { JournalEntry } from './entry.ts'
import { parseReceived } from '../../util/parse-json.ts'

/** The request that the journal has stored for a write. It has no headers, and so no credentials. */
export interface SentRequest {
  /** The HTTP method, such as `POST`. */
  readonly method: string
  /** The path with its query, relative to `baseUrl`. */
  readonly path: string
  /**
   * The parsed JSON body, in the format of your API. A number that JavaScript would round is a string. Absent if the
   * body is not JSON, or was pruned.
   */
  // oxlint-disable-next-line typescript/no-explicit-any -- the dialect decides the format, and `unknown` would need a cast
  readonly body?: any
}

export function toSentRequest({ request: { method, path, body } }: JournalEntry): SentRequest {
  const json = body === null ? undefined : parseReceived(body)
  return { method, path, ...(json !== undefined && { body: json }) }
}
