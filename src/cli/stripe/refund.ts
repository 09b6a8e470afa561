/** Explains the state of a refund or dispute, from the journal. Changes nothing. */
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { decodeRefund, isRefundEntry, REFUND_KINDS } from '../../addons/stripe/refund/state.ts'
import { escapeControls } from '../output/format.ts'
import type { Advice } from '../explain/advice.ts'
import { DO_NOT_REFUND } from './alerts.ts'

/** The refunds and disputes of an order, oldest first. */
export async function listOrderRefunds(
  store: JournalStore,
  { scope, operationId }: JournalEntry,
): Promise<JournalEntry[]> {
  const kinds = Object.values(REFUND_KINDS)
  const all = await Promise.all(kinds.map(async (kind) => await store.history({ scope, kind, operationId })))
  return all
    .flat()
    .filter(isRefundEntry)
    .toSorted((a, b) => a.namedAtMs - b.namedAtMs)
}

export function explainRefund(entry: JournalEntry): string {
  const { state } = decodeRefund(entry)
  if (state.kind === 'made' || state.kind === 'refused')
    return escapeControls(`Stripe said: ${state.status}${state.code ? ` (${state.code})` : ''}.`)
  if (state.kind === 'decided')
    return state.refundId ? 'Recorded decision: refunded.' : 'Recorded decision: not refunded.'
  return 'The refund may have been made.'
}

/** For a refund or dispute without an alert. Returns `undefined` if there is nothing to do. */
export function adviseOnRefundState(entry: JournalEntry): Advice | undefined {
  if (!('settledAtMs' in entry))
    return { summary: 'start() or resume() in your backend keeps checking it.', warning: DO_NOT_REFUND }

  const hasFailed = decodeRefund(entry).isOwn && entry.state === 'rejected'
  return hasFailed ? { summary: 'If the money is still owed, call payments.refund() with a new id.' } : undefined
}
