/**
 * Keeps `onPaid` from running for a payment that is already fully refunded. A PaymentIntent stays `succeeded` after a
 * refund, so only the list of its refunds shows one.
 */
import { raceDeadline } from '../../../core/async.ts'
import { describeOperation } from '../../../core/errors.ts'
import type { Journal } from '../../../core/journal/journal.ts'
import type { JournalEntry } from '../../../core/model/entry/entry.ts'
import { warnOnce } from '../../../core/util/warn-once.ts'
import { SecretKeyError } from '../api/api.ts'
import type { IntentRef, StripeApi } from '../api/api.ts'
import { loadOrder } from '../order-ids.ts'
import { holdRefundedPayment, listPaid } from '../order/state.ts'
import type { PaidRevision } from '../order/state.ts'

/** After this time, `onPaid` runs without the check. A call waits only five seconds for the check and `onPaid` together. */
const MAX_WAIT_MS = 2000

/** The entry's next version, and the message for `onError` once that is stored. */
export interface HeldPayment {
  readonly entry: JournalEntry
  readonly error: string
}

/** Gets the refunded amount of a payment. It gives `undefined` if that is unknown, or if the check is skipped. */
export type GetRefunded = (ref: IntentRef) => Promise<number | undefined> | undefined

/** Lists a payment's refunds. It never rejects, so it can be started before anything awaits it. */
export async function fetchRefunded(stripe: StripeApi, ref: IntentRef): Promise<number | undefined> {
  try {
    return await stripe.sumRefunds(ref)
  } catch (error) {
    if (error instanceof SecretKeyError && error.isForbidden)
      warnOnce(
        'Stripe denied a list of refunds (403), so onPaid also runs for a payment that is already refunded. Give the restricted key read access to Charges and Refunds.',
      )
    return undefined
  }
}

/**
 * @param journal the journal of the orders
 * @returns `undefined` if `onPaid` may run, which includes a check that has failed
 */
export async function holdIfRefunded(
  journal: Journal,
  paid: PaidRevision,
  getRefunded: GetRefunded,
): Promise<HeldPayment | undefined> {
  const { clock } = journal
  const { entry, session } = paid.revision

  /** `true` only if Stripe shows in time that the whole amount is refunded, or is being refunded. */
  const checkRefunded = async ({ revision, payment: { id, amount = Infinity } }: PaidRevision): Promise<boolean> => {
    const request = id.startsWith('pi_') ? getRefunded({ intentId: id, account: revision.account }) : undefined
    const refunded = request && (await raceDeadline(clock, request, clock.monotonicMs() + MAX_WAIT_MS))
    return refunded !== undefined && refunded >= amount
  }

  // A subscription goes on after a refund of its first invoice, so the shop has to learn of it.
  if (session?.isSubscription || !(await checkRefunded(paid))) return undefined

  // If the order was paid twice, support may have refunded this payment and kept the other.
  for (const other of listPaid(await loadOrder(journal, entry.operationId)))
    if (other.payment.id !== paid.payment.id && !(await checkRefunded(other))) return undefined

  return {
    entry: holdRefundedPayment(entry, paid.payment, clock.nowMs()),
    error: `${describeOperation(entry)} was paid by ${paid.payment.id}, which is already fully refunded. onPaid does not run for it. billonce alerts shows what to do.`,
  }
}
