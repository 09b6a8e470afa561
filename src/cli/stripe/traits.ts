/** How the commands treat an order, a refund and a renewal differently from an ordinary write. */
import type { JournalEntry } from 'billonce/extend'
import { adviseOnOtherRevisions } from '../explain/other-revisions.ts'
import type { EntryTraits } from '../explain/traits.ts'
import { NOTHING } from '../explain/write.ts'
import { isOrderEntry } from '../../addons/stripe/order/state.ts'
import { isRefundEntry } from '../../addons/stripe/refund/state.ts'
import { isRenewalEntry } from '../../addons/stripe/renewals/state.ts'
import { adviseOnOrder, adviseOnRefund, adviseOnRenewal } from './alerts.ts'
import { cancelRevision } from './cancel.ts'
import type { LiveIntent } from './live-intent.ts'
import { explainOrder, explainUnexpectedPayment, findPaidRevision, findUnexpectedPayment } from './order.ts'
import { adviseOnRefundState, explainRefund, listOrderRefunds } from './refund.ts'
import { explainRenewal, ONLY_BACKEND_RENEWS } from './renewal.ts'

/** These go by the stored status of an order's payment, which one that was just fetched replaces. */
const ALERTS_ABOUT_STATUS = ['payment-failed', 'still-processing', 'undelivered', 'unknown']

/** @returns `undefined` for an entry that `stripePayments` did not write */
export function findStripeTraits(entry: JournalEntry): EntryTraits | undefined {
  if (isOrderEntry(entry)) return getOrderTraits(entry)
  if (isRefundEntry(entry)) return getRefundTraits(entry)
  return isRenewalEntry(entry) ? getRenewalTraits(entry) : undefined
}

/** @param live the status that Stripe has just reported */
export function getOrderTraits(entry: JournalEntry, live?: LiveIntent): EntryTraits {
  return {
    explainState: () =>
      live || !entry.contradiction || findUnexpectedPayment(entry) ? explainOrder(entry, live).meaning : undefined,
    explainContradiction: () => explainUnexpectedPayment(entry),
    json: live && { stripe: live },
    readRelated: async (store) => ({
      title: 'Refunds and disputes',
      field: 'refunds',
      entries: await listOrderRefunds(store, entry),
    }),

    adviseOnAlert: adviseOnOrder,
    adviseOnState: (revisions) => {
      // If Stripe has just reported that this revision is paid too, that comes first.
      const ofOthers =
        live?.status === 'succeeded' ? undefined : adviseOnOtherRevisions(entry, revisions, findPaidRevision)
      return ofOthers ?? explainOrder(entry, live).advice ?? NOTHING
    },
    outdatedAlerts: live ? ALERTS_ABOUT_STATUS : [],
    isUnsettled: entry.state !== 'succeeded',

    // Do not ask for a URL, with which the retry would only be refused.
    explainNoRetry: async (hasBaseUrl, formatNextStep) =>
      hasBaseUrl ? undefined : `Only your backend charges an order. ${await formatNextStep()}`,
    evidenceNote: 'The evidence is stored, but the order changes only after stripePayments has checked it with Stripe.',
    mayStayOpen: true,
    cancel: (store, out, cancelWrite) => cancelRevision(store, out, entry, cancelWrite),
  }
}

function getRefundTraits(entry: JournalEntry): EntryTraits {
  return {
    explainState: () => (entry.contradiction ? undefined : explainRefund(entry)),
    // A refund has its order's operation ID.
    isSecondary: true,
    adviseOnAlert: adviseOnRefund,
    adviseOnState: () => adviseOnRefundState(entry) ?? NOTHING,
    explainNoRetry: async (_, formatNextStep) => `Only your backend sends a refund. ${await formatNextStep()}`,
  }
}

function getRenewalTraits(entry: JournalEntry): EntryTraits {
  return {
    explainState: () => explainRenewal(entry),
    // A renewal waits for us, and never for the customer.
    progress: 'processing',
    hasNoRequest: true,
    adviseOnAlert: adviseOnRenewal,
    adviseOnState: () => NOTHING,
    explainNoRetry: () => Promise.resolve(`${explainRenewal(entry)} ${ONLY_BACKEND_RENEWS}`),
  }
}
