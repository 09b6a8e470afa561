/** Advice on one revision must not lead to a second payment if another revision has paid. */
import type { JournalEntry } from 'billonce/extend'
import type { Advice } from './advice.ts'

/**
 * An order's ID selects its latest revision, but the customer may have paid in another payment session.
 *
 * @param findPaid finds the revision that has paid
 * @returns `undefined` if the advice for the entry's own state holds
 */
export function adviseOnOtherRevisions(
  entry: JournalEntry,
  revisions: readonly JournalEntry[],
  findPaid: typeof findSucceeded = findSucceeded,
): Advice | undefined {
  if (findPaid([entry])) return undefined

  const paid = findPaid(revisions)
  if (paid)
    return { summary: `Nothing. Revision ${paid.revision} has paid this order, so do not ask the customer to pay.` }

  const unclear = revisions.find(
    ({ key, state, contradiction }) => key !== entry.key && (state === 'unknown' || contradiction),
  )
  return (
    unclear && {
      summary: `Revision ${unclear.revision} may have paid this order, so do not ask the customer to pay.`,
      checks: [`For its next step, run billonce show with the order's ID and --revision ${unclear.revision}.`],
    }
  )
}

function findSucceeded(revisions: readonly JournalEntry[]): JournalEntry | undefined {
  return revisions.find(({ state, contradiction }) => state === 'succeeded' && !contradiction)
}
