/** Looks an entry up. Use this instead of `BillingApi.lookUp`, which leaves the rows of a search unread. */
import type { LookUpFinding } from '../../billing-api/billing-api.ts'
import type { RefundCheckTiming } from '../../billing-api/dialect.ts'
import type { JournalEntry } from '../../model/entry/entry.ts'
import { mayGoOn } from '../../model/entry/proof.ts'
import type { WriteContext } from '../context.ts'
import { isOvertaken } from '../order/newer-writes.ts'
import { Controls } from './controls.ts'
import { readOwnRow } from './rows.ts'

interface LookUpOptions {
  readonly refundCheck?: RefundCheckTiming
  /** Pass the same to all look-ups of a series. */
  readonly controls?: Controls | undefined
}

/** @throws {JournalUnavailableError} a search could not read the journal */
export function lookUpEntry(
  context: WriteContext,
  entry: JournalEntry,
  options: LookUpOptions = {},
): Promise<LookUpFinding> {
  const { billingApi } = context
  const { refundCheck, controls } = options
  return billingApi.hasSearch(entry)
    ? search(context, entry, controls ?? new Controls(context))
    : billingApi.lookUp(entry, refundCheck)
}

async function search(context: WriteContext, entry: JournalEntry, controls: Controls): Promise<LookUpFinding> {
  const { billingApi, journal } = context

  // The controls go first. Otherwise an index could catch up between the entry's search and theirs.
  // Finding a success needs none, so the search goes on if the journal cannot list them. That was emitted as an event.
  const check = await controls.check(entry).catch(() => undefined)

  const requestedAtMs = journal.clock.captureTime()
  const listing = await billingApi.lookUp(entry)
  if (listing.found !== 'unclear' || !listing.rows) return listing

  const own = await readOwnRow(journal, entry, listing.rows)
  if (own.found === 'unclear') return own.hasFailed ? { ...listing, ...own } : own

  const isProof = own.found === 'nothing' && check?.kind === 'passed'
  const proof = isProof && {
    provenUntilMs: check.untilMs,
    isOvertaken: mayGoOn(entry) && (await isOvertaken(context, entry)),
  }
  return { source: 'look-up', atMs: requestedAtMs(), ...own, ...proof }
}
