/** Prints the result of `evidence`, `cancel` and `retry`. */
import { isOrderEntry, readRevisions } from 'billonce/admin'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { EXIT } from '../errors.ts'
import type { ExitCode } from '../errors.ts'
import { explainContradiction, suggestNextStep } from '../explain/entry.ts'
import { readJournalClock } from '../journal/open.ts'
import { paintState } from './entry-table.ts'
import { escapeControls, wrapText } from './format.ts'
import type { Output } from './output.ts'
import { toEntryRow } from './row.ts'

/** Prints an entry's state after a change, and returns the exit code for that state. */
export async function printChange(
  store: JournalStore,
  before: JournalEntry,
  key: string,
  out: Output,
): Promise<ExitCode> {
  const after = (await store.get(before.endpoint, key)) ?? before
  const row = toEntryRow(after)
  if (out.json) await out.printJson({ ...row, changed: after.key !== before.key || after.version !== before.version })
  else {
    const previousState = toEntryRow(before).state
    const isSame = after.key === before.key && previousState === row.state
    const receipt = row.receiptId === null ? '' : `, receipt ${escapeControls(row.receiptId)}`
    const reason = row.reason === null ? '' : ` (${escapeControls(row.reason)})`
    const verb = isSame ? (after.version === before.version ? 'is already' : 'is still') : 'is now'
    await out.print(
      `${escapeControls(`${row.kind}:${row.operationId}`)} revision ${row.revision} ${verb} ${paintState(row.state, row.state, out)}${reason}${receipt}.`,
    )
    const contradiction = explainContradiction(after)
    if (contradiction) out.note(wrapText(contradiction, out.textWidth))
    if (row.state !== 'succeeded' && row.state !== 'canceled') {
      const step = suggestNextStep(after, await readRevisions(store, after), readJournalClock(store))
      out.note(wrapText(`Next: ${step}`, out.textWidth))
    }
  }
  return isOrderEntry(after) ||
    row.state === 'succeeded' ||
    row.state === 'canceled' ||
    (row.state === 'rejected' && before.key === key)
    ? EXIT.ok
    : EXIT.attention
}
