/** Builds an order's timeline from what the proxy and the fake Stripe have recorded. */
import type { LedgerRequest } from 'billonce/testing'
import type { Charge } from 'billonce/testing/stripe'
import { formatDollars } from './money.ts'
import type { TimelineEvent } from './panel-api.ts'

/** A charge request from the page, as the proxy in front of the backend saw it. */
export interface PageRequest extends Pick<LedgerRequest, 'atMs' | 'key' | 'body'> {
  /** Absent while the request is running. */
  sent?: LedgerRequest['sent']
}

/** What happened at Stripe for one order. */
export interface StripeActivity {
  readonly requests: readonly LedgerRequest[]
  readonly charges: readonly Charge[]
  /** The numbers of the requests during which the backend was killed. */
  readonly killedDuring: ReadonlySet<number>
}

const ACTIONS: Readonly<Record<string, string>> = {
  create: 'create intent',
  confirm: 'confirm intent',
  cancel: 'cancel intent',
  retrieve: 'retrieve intent',
  update: 'update intent',
  'create-session': 'create session',
  'expire-session': 'expire session',
}

/** Lists the writes and the charges, oldest first. Polls and webhooks are left out. */
export function buildTimeline(pageRequests: readonly PageRequest[], stripe: StripeActivity): TimelineEvent[] {
  const fromPage = pageRequests.map(({ atMs, key, sent }) => ({
    atMs,
    key,
    title: 'Page → backend: pay',
    ...describeResponse(sent),
  }))
  // If the response to a confirm is lost, the backend retrieves the intent to learn the result.
  const isConfirmLost = stripe.requests.some(({ kind, sent }) => kind === 'confirm' && sent?.how === 'closed')
  const chargedAtMs = stripe.charges[0]?.atMs ?? Infinity
  const check = stripe.requests.find(({ kind, atMs }) => isConfirmLost && kind === 'retrieve' && atMs >= chargedAtMs)
  const toStripe = stripe.requests
    .filter((request) => request.method === 'POST' || request === check)
    .map(({ atMs, key, kind = '', number, sent }) => ({
      atMs,
      key,
      title: `Backend → Stripe: ${ACTIONS[kind] ?? kind}`,
      ...(stripe.killedDuring.has(number) ? BACKEND_KILLED : describeResponse(sent)),
    }))
  const charges = stripe.charges.map(({ atMs, amount, intent }): TimelineEvent => ({
    atMs,
    title: `Stripe charges ${formatDollars(amount)}`,
    result: intent,
    tone: 'good',
  }))
  const events: TimelineEvent[] = [...fromPage, ...charges, ...toStripe]
  return events
    .sort((a, b) => a.atMs - b.atMs)
    .map((event, index) => ({
      ...event,
      isRetry: event.key !== undefined && events.findIndex(({ key }) => key === event.key) < index,
    }))
}

type Result = Pick<TimelineEvent, 'result' | 'tone'>

const BACKEND_KILLED: Result = { result: 'backend killed', tone: 'bad' }

function describeResponse(sent: LedgerRequest['sent']): Result {
  if (!sent) return { result: 'waiting…', tone: 'calm' }
  const { how, status = 0 } = sent
  if (how !== 'reply') return { result: 'response lost', tone: 'bad' }
  if (status === 402) return { result: '402 declined', tone: 'calm' }
  return status < 400 ? { result: `${status} OK`, tone: 'calm' } : { result: `${status} error`, tone: 'bad' }
}
