/** Builds an order's timeline from what the proxy and the fake Stripe have recorded. */
import type { LedgerRequest } from 'billonce/testing'
import type { Charge } from 'billonce/testing/stripe'
import { formatDollars } from './money.ts'
import type { TimelineEvent } from './panel-api.ts'

/** A charge request from the page, as the proxy in front of the backend saw it. */
export interface PageRequest extends Pick<LedgerRequest, 'atMs' | 'key' | 'body'> {
  /** Absent while the request is running. */
  sent?: LedgerRequest['sent']
  endedAtMs?: number
}

/** What happened at Stripe for one order. */
export interface StripeActivity {
  readonly requests: readonly LedgerRequest[]
  readonly charges: readonly Charge[]
  /** When each request ended, by its number. */
  readonly endedAtMs: ReadonlyMap<number, number>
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

/**
 * Lists the writes and the charges in the order of cause and effect. A response gets its own row if something happened
 * between it and its request. Polls and webhooks are left out.
 */
export function buildTimeline(pageRequests: readonly PageRequest[], stripe: StripeActivity): TimelineEvent[] {
  // If the response to a confirm is lost, the backend retrieves the intent to learn the result.
  const isConfirmLost = stripe.requests.some(({ kind, sent }) => kind === 'confirm' && sent?.how === 'closed')
  const chargedAtMs = stripe.charges[0]?.atMs ?? Infinity
  const check = stripe.requests.find(({ kind, atMs }) => isConfirmLost && kind === 'retrieve' && atMs >= chargedAtMs)
  const fromPage = pageRequests.map(({ atMs, endedAtMs, key, sent }) => ({
    request: { atMs, key, title: 'Page → backend: pay' },
    response: { atMs: endedAtMs, title: 'Backend → page', ...describeResponse(sent) },
  }))
  const toStripe = stripe.requests
    .filter((request) => request.method === 'POST' || request === check)
    .map(({ atMs, key, kind = '', number, sent }) => ({
      request: { atMs, key, title: `Backend → Stripe: ${ACTIONS[kind] ?? kind}` },
      response: {
        atMs: stripe.endedAtMs.get(number),
        title: 'Stripe → backend',
        ...(stripe.killedDuring.has(number) ? BACKEND_KILLED : describeResponse(sent)),
      },
    }))
  const charges = stripe.charges.map(({ atMs, amount, intent }): TimelineEvent => ({
    atMs,
    title: `Stripe charges ${formatDollars(amount)}`,
    result: intent,
    tone: 'good',
  }))

  const exchanges = [...fromPage, ...toStripe]
  // The sort is stable, so within one millisecond a request precedes its charge, and the charge its responses.
  const steps = [
    ...exchanges.map(({ request }) => request),
    ...charges,
    ...[...toStripe, ...fromPage].map(({ response }) => response),
  ].sort((a, b) => (a.atMs ?? Number.MAX_VALUE) - (b.atMs ?? Number.MAX_VALUE))
  const rows = new Map<object, TimelineEvent>(charges.map((charge) => [charge, charge]))
  for (const { request, response } of exchanges) {
    const { atMs, title, ...result } = response
    const isRetry = exchanges.some(({ request: { key, atMs } }) => key && key === request.key && atMs < request.atMs)
    const isOneRow = atMs === undefined || steps[steps.indexOf(request) + 1] === response
    rows.set(request, { ...request, isRequest: true, isRetry, ...(isOneRow ? result : { result: '', tone: 'calm' }) })
    if (!isOneRow) rows.set(response, { atMs, title, ...result })
  }
  return steps.flatMap((step) => rows.get(step) ?? [])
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
