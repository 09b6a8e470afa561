/** What the billing API records: each request for a write, and each effect. */
import type { ApiFault, Write } from './plan.ts'
import type { Row } from './table.ts'
import type { Worker } from './worker.ts'

/** The longest time from a `load` to its request, or from a response to its record. It covers a few journal calls. */
export const JOURNAL_CALLS_MS = 1000

export interface WriteRequest {
  readonly from: Worker
  readonly atMs: number
  readonly key: string
  readonly body: string
  readonly kind: Write['kind']
  readonly scope: string
  readonly meter: string | undefined
  /** The API's field for the operation ID of any write. */
  readonly invoice: string
  /** A saved card, or a checkout's token, such as `good:3`. Usage and credits have an empty one. */
  readonly card: string
  readonly amount: number
  readonly fault: ApiFault | undefined
  isInTransit: boolean
}

export interface InvoiceRequest extends WriteRequest {
  /** The invoice at the moment of sending. */
  readonly row: Row
}

/** The effect of a write. Usage and credits are always `paid`. */
export interface Payment {
  readonly id: string
  readonly request: WriteRequest
  readonly createdAtMs: number
  status: 'paid' | 'declined' | 'requires_action' | 'processing' | 'refunded'
  /** The card was charged, but the API has no row, and its key replays a 500. */
  readonly isRolledBack: boolean
  endedAtMs: number | undefined
  /** The workers that have got its result, and when. */
  readonly readers: { readonly worker: Worker; readonly atMs: number }[]
}

/** The cards whose payments stay open at first. */
export const OPEN_STATUSES: Readonly<Record<string, Payment['status']>> = {
  '3ds': 'requires_action',
  debit: 'processing',
}

export const isToken = (card: string): boolean => card.includes(':')

export const isOpen = ({ status }: Payment): boolean => status === 'requires_action' || status === 'processing'

/** Whether a worker has got the payment's result, and has had the time and a working journal to store it. */
export function wasLearned({ readers }: Payment): boolean {
  return readers.some(({ worker, atMs }) =>
    worker.troublesAtMs.every((troubleAtMs) => troubleAtMs < atMs || troubleAtMs > atMs + JOURNAL_CALLS_MS),
  )
}

/** The payment as the API returns it. */
export function describePayment({ id, status, request }: Payment): object {
  return { id, status, ...JSON.parse(request.body) }
}

export function describeRequest({ invoice, card, kind, amount, key }: WriteRequest): string {
  return `${invoice} ${card || kind} ${amount} (${key.slice(0, 4)})`
}
