/** Explains refunds and disputes of an order to support, by Stripe's last word in the journal. Changes nothing. */
import type { JournalEntry, JournalStore } from 'billonce/extend'
import type { OrderWords } from './order.ts'
import { harmless, shellWord } from './text.ts'

const KINDS = ['stripe-refund', 'stripe-other-refund', 'stripe-dispute']

/** A refund or a dispute of an order. Only its backend sends or changes it. */
export const isRefund = ({ endpoint, kind }: JournalEntry): boolean =>
  endpoint === 'stripe-refunds' && KINDS.includes(kind)

/** The refunds and disputes of an order, oldest first. */
export async function refundsOf(store: JournalStore, { scope, operationId }: JournalEntry): Promise<JournalEntry[]> {
  const all = await Promise.all(KINDS.map(async (kind) => await store.history({ scope, kind, operationId })))
  return all
    .flat()
    .filter(isRefund)
    .toSorted((one, other) => one.namedAtMs - other.namedAtMs)
}

export function refundWordsOf(entry: JournalEntry): OrderWords {
  const { id, status, code } = entry.expected['facts'] as { id?: string; status: string; code?: string }
  const isFailed = entry.state === 'rejected' && entry.kind === 'stripe-refund'
  const ended = isFailed ? 'If the money is still owed, call payments.refund() with a new id.' : 'Nothing.'
  const nextStep =
    'settledAtMs' in entry
      ? ended
      : 'start() or resume() of your backend follows it, and runs the callback that is due.'
  if (id !== undefined || status === 'refused')
    return { meaning: harmless(`Stripe said: ${status}${code ? ` (${code})` : ''}.`), nextStep }
  if ('settledAtMs' in entry) return { meaning: `A person said: ${isFailed ? 'not ' : ''}refunded.`, nextStep }
  const decide = `Ask Stripe's support. If it will not be made: billonce evidence ${shellWord(entry.key, '<key>')} --not-applied --by <you> --why <how you know>.`
  return {
    meaning: 'It may have been made.',
    nextStep: `Do not refund in another way. ${entry.state === 'unknown' ? decide : nextStep}`,
  }
}
