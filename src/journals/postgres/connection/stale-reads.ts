/**
 * Keeps a query cache or a lagging replica from answering the journal's reads. With a stale read, a paid order can look
 * unpaid, and every write that follows from it conflicts.
 */
import pRetry from 'p-retry'
import type { JournalStore } from '../../../core/journal/store.ts'
import type { JournalEntry } from '../../../core/model/entry/entry.ts'
import { staleReadError } from './errors.ts'

type Reads = Pick<JournalStore, 'get' | 'history'>
type Methods = Reads & Pick<JournalStore, 'insert' | 'replace'>
/** A version that an entry has probably reached. It may have been pruned or restored from a backup since. */
type Expected = Pick<JournalEntry, 'endpoint' | 'key' | 'scope' | 'kind' | 'version'>

const MAX_EXPECTED = 1000
const MAX_RETRIES = 4
const FIRST_DELAY_MS = 50

/**
 * Checks reads against this journal's latest writes and conflicts. That costs no statement unless a read looks stale.
 *
 * @param primary the same reads, in a form that no cache and no replica answers
 */
export function rejectStaleReads(methods: Methods, primary: Reads): Methods {
  const [byKey, byOperationId] = [new Map<string, Expected>(), new Map<string, Expected>()]
  const expect = ({ endpoint, key, scope, kind, version, operationId }: JournalEntry): void => {
    if (byKey.size >= MAX_EXPECTED) for (const map of [byKey, byOperationId]) map.clear()
    const expected = { endpoint, key, scope, kind, version }
    byKey.set(key, expected)
    byOperationId.set(operationId, expected)
  }

  const readCurrent = async (
    expected: Expected | undefined,
    read: (from: Reads) => Promise<readonly JournalEntry[]>,
    forget: () => void,
  ): Promise<readonly JournalEntry[]> => {
    const isCurrent = (entries: readonly JournalEntry[]): boolean =>
      !expected || entries.some(({ key, version }) => key === expected.key && version >= expected.version)
    const first = await read(methods)
    if (isCurrent(first)) return first
    const stored = await read(primary)
    if (!isCurrent(stored)) {
      forget()
      return stored
    }
    const stale = staleReadError()
    const readAgain = async (): Promise<readonly JournalEntry[]> => {
      const entries = await read(methods)
      if (!isCurrent(entries)) throw stale
      return entries
    }
    return await pRetry(readAgain, {
      retries: MAX_RETRIES,
      minTimeout: FIRST_DELAY_MS,
      shouldRetry: ({ error }) => error === stale,
    })
  }

  return {
    async insert(entry, seen) {
      const result = await methods.insert(entry, seen)
      for (const stored of result.inserted ? [entry] : result.found) expect(stored)
      return result
    },
    async replace(entry) {
      const isReplaced = await methods.replace(entry)
      // After a conflict, another write has stored this version.
      expect(entry)
      return isReplaced
    },
    async get(endpoint, key) {
      const expected = byKey.get(key)
      const read = async (from: Reads) => [(await from.get(endpoint, key)) ?? []].flat()
      return (
        await readCurrent(expected?.endpoint === endpoint ? expected : undefined, read, () => byKey.delete(key))
      )[0]
    },
    history(identity) {
      const expected = byOperationId.get(identity.operationId)
      const isSame = expected?.scope === identity.scope && expected.kind === identity.kind
      const forget = () => byOperationId.delete(identity.operationId)
      return readCurrent(isSame ? expected : undefined, (from) => from.history(identity), forget)
    },
  }
}
