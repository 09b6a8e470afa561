/** Final entries on both sides of `ListFilter.flagged`. */
import type { EntryState } from 'billonce/admin'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { sampleEntry } from '../../src/testing/store-suite.ts'

const sample = (operationId: string, state: EntryState, more: { revision?: number; [field: string]: unknown } = {}) =>
  ({ ...sampleEntry({ operationId, state, revision: more.revision ?? 1 }), ...more }) as JournalEntry

const settledAtMs = 1_760_000_001_000.75
const expired = { by: 'send-before', settledAtMs }
const acknowledged = (sinceMs: number) => ({
  acknowledged: [{ reason: 'expired', sinceMs, by: 'Ada', why: 'ok', atMs: 1 }],
})

export const FLAGGED_SAMPLES: readonly JournalEntry[] = [
  sample('contradicted', 'succeeded', {
    contradiction: { atMs: 3, attempt: null, word: 'refused', receipt: null, rejection: null },
  }),
  sample('unseen', 'rejected', { notes: { unseen: true } }),
  sample('expired', 'canceled', expired),
  sample('late', 'canceled', { by: 'too-late' }),
  sample('expired again', 'canceled', { ...expired, notes: acknowledged(settledAtMs - 5000) }),
  sample('paid twice', 'succeeded', { revision: 2 }),
]

const UNFLAGGED_SAMPLES: readonly JournalEntry[] = [
  sample('paid twice', 'succeeded'),
  sample('second card', 'rejected'),
  sample('second card', 'succeeded', { revision: 2 }),
  sample('canceled', 'canceled'),
  sample('acknowledged', 'canceled', { ...expired, notes: acknowledged(settledAtMs) }),
  { ...sample('pruned', 'canceled', expired), request: sampleEntry({ body: null }).request },
]

/** Inserts entries one by one, each after the earlier revisions of its operation. */
export async function insertSamples(journal: JournalStore): Promise<void> {
  for (const entry of [...UNFLAGGED_SAMPLES, ...FLAGGED_SAMPLES])
    await journal.insert(entry, await journal.history(entry))
}
