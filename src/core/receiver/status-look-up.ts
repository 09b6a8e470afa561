/** The `statusPath` of an `apiDialect` route: fetches an `accepted` write by the server's ID. */
import { mustBe } from '../errors.ts'
import type { AcceptedEntry } from '../model/entry.ts'
import { readPath } from '../model/operation.ts'
import { encodeSegment } from '../model/path-template.ts'
import { matchesRequest } from '../model/receipt.ts'
import { isClientError } from '../model/reply.ts'
import { warnOnce } from '../model/warn-once.ts'
import type { Dialect, EntryLookUp } from './dialect.ts'

/** @throws {InvalidInputError} the option is not a path with `{id}` */
export function assertStatusPath(statusPath: unknown, field: string): void {
  mustBe(
    typeof statusPath === 'string' && /^[^{}]*(\{id\}[^{}]*)+$/.test(statusPath),
    field,
    "a path with {id} and no other placeholder, such as '/payments/{id}'",
  )
  readPath(statusPath.replace(/\?[^#\s]*$/, ''), field)
}

/**
 * Returns `undefined` if the entry has no ID of the server's. A mistake in the description would leave paid writes
 * `accepted` without any sign, so each one is logged.
 *
 * @param readFound reads a 200 as the dialect's other look-ups do
 */
export function createStatusLookUp(
  dialect: Dialect,
  statusPath: string,
  readFound: EntryLookUp['read'],
  { key, kind, receipt: { id } }: AcceptedEntry,
): EntryLookUp | undefined {
  const warn = (problem: string): void => warnOnce(`writes.${kind}.statusPath of ${dialect.name} ${problem}.`)
  if (id === key) {
    warn("cannot be used, because read gave an accepted write no id. Return the server's ID from read")
    return undefined
  }
  return {
    path: () => statusPath.replace(/^\//, '').replaceAll('{id}', encodeSegment(id, 'id')),
    read(reply, asked) {
      if (isClientError(reply)) warn(`got a ${reply.status}. Check the path and the credentials`)
      if (reply.status !== 200) return { found: 'unclear' }
      const finding = readFound(reply, asked)
      if (finding.found === 'unclear' && dialect.classify(reply, asked).kind !== 'accepted')
        warn('got a body that read does not know. Let read return a result for every status')
      if (finding.found !== 'applied') return finding
      const receipt = finding.receipt.id === key ? { ...finding.receipt, id } : finding.receipt
      if (receipt.id !== id || !matchesRequest(asked.expected, receipt))
        warn('got a receipt that differs from the write. Check the id, amount and currency that read returns')
      return { ...finding, receipt }
    },
  }
}
