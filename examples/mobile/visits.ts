/** Records visits, and lists them from the waiting store and the app's own history. */
import type { BillingClient, SentRequest } from 'billonce'
import type { WaitingStatus, WaitingWrite } from 'billonce/browser'

export const METER = 'service-minutes'

export interface NewVisit {
  /** The operation ID. It and `endedAtMs` stay the same if the form is submitted again, so the visit is billed once. */
  readonly id: string
  readonly endedAtMs: number
  readonly customer: string
  readonly minutes: number
}

export type Visit = NewVisit &
  (
    | {
        readonly status: WaitingStatus
        /** The office has a copy, and may book it before this phone has delivered it. */
        readonly isReported?: boolean
      }
    | { readonly status: 'withdrawn' | 'handed-over' }
    | { readonly status: 'rejected'; readonly message: string }
    | { readonly status: 'booked'; readonly receiptId: string }
  )

/** Resolves once the visit is on disk. It is sent in the background. */
export async function recordVisit(
  billing: BillingClient,
  { id, endedAtMs, customer, minutes }: NewVisit,
): Promise<void> {
  await billing.recordUsage(
    // The API books each `metadata.visit` once, whether this phone or the office sends it.
    { meter: METER, quantity: minutes, customer, occurredAt: new Date(endedAtMs), metadata: { visit: id } },
    { operationId: id, background: true },
  )
}

export function parseVisit(id: string, { body }: Pick<SentRequest, 'body'>): NewVisit {
  return { id, endedAtMs: Date.parse(body.occurredAt), customer: body.customer, minutes: Number(body.quantity) }
}

/** Turns a row of the waiting store into a visit. A stuck one is looked up, because the user can resend a rejection. */
export async function readWaitingVisit(billing: BillingClient, write: WaitingWrite): Promise<Visit> {
  const visit = parseVisit(write.operationId, write.request)
  if (write.status !== 'stuck') return { ...visit, status: write.status }

  // If the journal fails, the store reports it, and "stuck" is still true.
  const outcome = await billing.find({ key: write.key }).catch(() => undefined)
  if (outcome?.status !== 'rejected') return { ...visit, status: 'stuck' }

  return { ...visit, status: 'rejected', message: outcome.rejection.message ?? 'The server gave no reason.' }
}

/** Returns each visit once, newest first. */
export function mergeVisits(shown: readonly Visit[], waiting: readonly Visit[], history: readonly Visit[]): Visit[] {
  // A booked visit leaves the store before `onSettled` adds it to the history. Keep its row, or it would blink.
  const visits = [...shown.filter(isWaiting), ...waiting, ...history]
  const latestById = new Map(visits.map((visit) => [visit.id, visit]))

  // A report does not stop the delivery, so a visit that the store still lists as waiting stays so.
  for (const visit of waiting.filter(isWaiting)) {
    if (latestById.get(visit.id)?.status === 'handed-over') latestById.set(visit.id, { ...visit, isReported: true })
  }

  return [...latestById.values()].sort((a, b) => b.endedAtMs - a.endedAtMs)
}

/** Whether a result is still expected. */
export function isWaiting(visit: Visit): visit is Visit & { readonly status: Exclude<WaitingStatus, 'stuck'> } {
  return visit.status === 'saved' || visit.status === 'needs-sign-in' || visit.status === 'accepted'
}

export function needsAttention({ status }: Visit): boolean {
  return status === 'stuck' || status === 'rejected'
}
