/** The journal's health report: whether it is readable and durable, and how many entries are unfinished. */
import type { Journal } from '../core/journal/journal.ts'
import { JournalUnavailableError } from '../core/errors.ts'
import type { JournalFault } from '../core/errors.ts'
import type { OpenState } from '../core/model/entry.ts'
import { OPEN_STATES } from '../core/model/entry.ts'
import type { StorageReport } from '../core/journal/store.ts'

/** The number of entries in each non-final state. */
export type OpenCounts = Readonly<Record<OpenState, number>>

export type JournalHealth = {
  /** `false`: all entries are lost when the process or the page ends. */
  readonly durable: boolean
} & StorageReport &
  (
    | {
        readonly status: 'readable'
        /** Open entries of this scope and endpoint. */
        readonly open: OpenCounts
        /** When the oldest open entry was created, as a Unix time in milliseconds, or `null` if there is none. */
        readonly oldestOpenAtMs: number | null
        /** Open entries of other scopes and endpoints in the same journal, which this client does not send. */
        readonly openElsewhere: number
      }
    | { readonly status: 'unavailable'; readonly fault: JournalFault }
  )

export async function checkJournalHealth(journal: Journal): Promise<JournalHealth> {
  const { store } = journal
  const { endpoint, scope } = journal.place
  const [storage, read] = await Promise.all([
    // Call `store.storage` inside `then`, so that a synchronous throw is caught too.
    Promise.resolve()
      .then(() => store.storage?.())
      .catch(() => undefined),
    journal
      .step('read', async () => {
        const counts = await store.countOpen()
        const oldest = await store.list({ endpoint, scope, states: OPEN_STATES }, 1)
        return { counts, oldestOpenAtMs: oldest.entries[0]?.namedAtMs ?? null }
      })
      .catch((error: unknown) => {
        if (error instanceof JournalUnavailableError) return error
        throw error
      }),
  ])
  const base = {
    durable: store.durable,
    ...(storage ?? { persistence: 'unsupported' as const, usedBytes: undefined, quotaBytes: undefined }),
  }
  if (read instanceof JournalUnavailableError) return { ...base, status: 'unavailable', fault: read.fault }
  const open = { pending: 0, sending: 0, accepted: 0, unknown: 0 }
  let openElsewhere = 0
  for (const group of read.counts) {
    if (group.endpoint === endpoint && group.scope === scope) open[group.state] += group.count
    else openElsewhere += group.count
  }
  return { ...base, status: 'readable', open, oldestOpenAtMs: read.oldestOpenAtMs, openElsewhere }
}
