/**
 * Rebuilds the orders of a lost journal by listing PaymentIntents and Checkout Sessions at Stripe. Webhooks cannot do
 * that, because Stripe does not resend an event that was delivered.
 */
import { forEachConcurrent } from '../../../core/async.ts'
import { DAY_MS } from '../../../core/model/time.ts'
import { createdBetween } from '../api.ts'
import type { StripeApi } from '../api.ts'
import { INTENTS_PATH, SESSIONS_PATH } from '../entry.ts'
import { parseIntent } from '../intent.ts'
import { RESUME_CONCURRENCY } from '../polling.ts'
import { parseSession } from '../session.ts'
import type { Orders } from './orders.ts'

/**
 * If a period has fewer results than this (one page of a Stripe list), the next period that we list is twice as long.
 */
const QUIET_COUNT = 100

export interface RestoreRange {
  readonly sinceMs: number
  readonly nowMs: number
  readonly account: string | undefined
  readonly hasSessions: boolean
}

/**
 * Reads Stripe's lists one day at a time, newest first, so that memory does not grow with the range. Periods with few
 * payments are read in larger steps.
 */
export async function restoreOrders(stripe: StripeApi, orders: Orders, range: RestoreRange): Promise<void> {
  const { sinceMs, nowMs, account, hasSessions } = range
  let unclear = 0
  for (let toMs = Infinity, spanMs = DAY_MS; toMs > sinceMs;) {
    const fromMs = Math.max(sinceMs, Math.min(toMs, nowMs) - spanMs)
    const query = createdBetween(fromMs, toMs)
    const sessions = hasSessions ? await stripe.listAll(account, SESSIONS_PATH, query, parseSession) : []
    const intents = await stripe.listAll(account, INTENTS_PATH, query, parseIntent)
    if (!sessions || !intents) {
      if (spanMs === DAY_MS)
        throw new Error(
          'Stripe gave no complete list, so some orders may not be restored. Call resume({ since }) again.',
        )
      spanMs = DAY_MS
      continue
    }
    toMs = fromMs
    spanMs = sessions.length + intents.length < QUIET_COUNT ? spanMs * 2 : DAY_MS
    // Skip canceled and unpaid PaymentIntents and expired Checkout Sessions, which need no entry. An expired session
    // that can still be paid is found through its PaymentIntent.
    const live = [
      ...sessions.filter(({ session }) => session.status !== 'expired'),
      ...intents.filter(({ status }) => status !== 'canceled' && status !== 'requires_payment_method'),
    ]
    await forEachConcurrent(live, RESUME_CONCURRENCY, async (listed) => {
      if ((await orders.refresh(listed, account))?.answer?.status === 'checking') unclear += 1
    })
  }
  if (unclear > 0)
    throw new Error(`Stripe gave no clear response about ${unclear} payments. Call resume({ since }) again.`)
}
