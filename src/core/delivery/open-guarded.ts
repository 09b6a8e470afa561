/** Opens a call's entry so that a browser's journal keeps it, even if the page unloads meanwhile. */
import { BackpressureError, JournalUnavailableError } from '../errors.ts'
import { withStoredWarning } from '../journal/journal.ts'
import { unloadGuards } from '../journal/unload-guard.ts'
import { initEntry } from '../model/entry/entry.ts'
import type { JournalEntry } from '../model/entry/entry.ts'
import { findMissingValue } from '../model/operation/identifiers.ts'
import type { WriteContext } from './context.ts'
import { addCallNotes, buildEntryDraft, openEntry } from './open-entry.ts'
import type { Call, OpenResult, OpenOptions } from './open-entry.ts'

/** Like {@link openEntry}. */
export function openGuardedEntry(context: WriteContext, call: Call, options: OpenOptions): Promise<OpenResult> {
  const store: { readonly insert: object } = context.journal.store
  const guarded = unloadGuards.get(store.insert)?.(() => buildCopy(context, call))
  const opening = openEntry(context, call, options)
  if (!guarded) return opening

  // Another tab may bill a copy at any moment. So once there is one, no error may say that nothing was stored.
  return opening
    .catch((error: unknown) => {
      if (guarded.hasCopy() && error instanceof BackpressureError) return openEntry(context, call)
      throw error
    })
    .catch((error: unknown) => {
      throw guarded.hasCopy() && error instanceof JournalUnavailableError ? withStoredWarning(error) : error
    })
    .finally(guarded.end)
}

/** The next page stores the copy only if its operation is new, so it needs none of the rules for a repeated call. */
function buildCopy(context: WriteContext, call: Call): JournalEntry | undefined {
  const { journal } = context

  // Usage has already happened. But a customer who leaves while the app waits for a payment gets nothing for it.
  if (call.operation.kind !== 'usage' && !call.background) return undefined

  // The call throws for a new ID such as `trip-undefined`.
  if (findMissingValue(call.operationId)) return undefined

  const draft = buildEntryDraft(context, call, { revision: call.revision ?? 1 })
  const entry = addCallNotes(journal, initEntry(draft, journal.clock.nowMs()), call)
  journal.setHandlerState(undefined, entry)
  return entry
}
