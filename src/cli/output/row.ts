/** The summary of an entry that tables and JSON output show. It has neither the request body nor the response. */
import type { EntryState } from 'billonce/desk'
import type { JournalEntry, JsonValue } from 'billonce/extend'
import { readSdkDecline, readSdkProgress } from '../explain/sdk-response.ts'

/** The stored state, or `contradicted` while the entry has an unresolved contradiction. */
export type ShownState = EntryState | 'contradicted'

export const SHOWN_STATES: readonly ShownState[] = [
  'contradicted',
  'unknown',
  'accepted',
  'sending',
  'pending',
  'rejected',
  'canceled',
  'succeeded',
]

/** The format of `list --json`. Fields may be added, but never renamed. */
export interface EntryRow extends Amounts {
  readonly key: string
  readonly endpoint: string
  readonly scope: string
  readonly kind: string
  readonly subject: string | null
  readonly operationId: string
  readonly revision: number
  readonly state: ShownState
  readonly reason: string | null
  readonly attempts: number
  readonly namedAtMs: number
  readonly eventAtMs: number | null
  readonly settledAtMs: number | null
  readonly nextAttemptAtMs: number | null
  readonly windowEndsAtMs: number | null
  readonly sendBeforeAtMs: number | null
  readonly receiptId: string | null
}

export function toEntryRow(entry: JournalEntry): EntryRow {
  return {
    key: entry.key,
    endpoint: entry.endpoint,
    scope: entry.scope,
    kind: entry.kind,
    subject: entry.subject,
    operationId: entry.operationId,
    revision: entry.revision,
    state: getShownState(entry),
    reason: getShownReason(entry),
    attempts: entry.attemptsBegun,
    namedAtMs: entry.namedAtMs,
    eventAtMs: entry.eventAtMs,
    settledAtMs: 'settledAtMs' in entry ? entry.settledAtMs : null,
    nextAttemptAtMs: 'nextAttemptAtMs' in entry ? entry.nextAttemptAtMs : null,
    windowEndsAtMs: getWindowEndMs(entry),
    sendBeforeAtMs: entry.state === 'pending' ? entry.sendBeforeAtMs : null,
    receiptId: getReceiptId(entry),
    ...readAmounts(entry),
  }
}

export function getShownState(entry: JournalEntry): ShownState {
  if (entry.contradiction) return 'contradicted'
  return readSdkDecline(entry) ? 'rejected' : entry.state
}

function getShownReason(entry: JournalEntry): string | null {
  if (entry.contradiction) {
    const { receipt, word } = entry.contradiction
    const hasTwoReceipts =
      receipt !== null && 'receipt' in entry && entry.receipt !== null && receipt.id !== entry.receipt.id
    return hasTwoReceipts ? 'two-receipts' : `${word}-after-${entry.state}`
  }
  switch (entry.state) {
    case 'pending':
    case 'sending':
    case 'unknown':
      return entry.reason
    case 'accepted':
      return entry.progress
    case 'rejected':
      return entry.rejection.code ?? entry.rejection.kind
    case 'canceled':
      return entry.by
    case 'succeeded':
      return readSdkDecline(entry) ?? readSdkProgress(entry) ?? null
    default:
      return entry satisfies never
  }
}

export function getReceiptId(entry: JournalEntry): string | null {
  return 'receipt' in entry && entry.receipt ? entry.receipt.id : null
}

/** When the idempotency key may expire at the server. `null` for settled entries, which are never sent again. */
function getWindowEndMs(entry: JournalEntry): number | null {
  return isSettled(entry.state) || entry.window.startAtMs === null
    ? null
    : entry.window.startAtMs + entry.window.lengthMs
}

export function isSettled(state: ShownState): boolean {
  return state === 'succeeded' || state === 'rejected' || state === 'canceled'
}

/** Whether the entry needs manual action, because no retry will settle it. */
export function needsAttention(row: Pick<EntryRow, 'state'>): boolean {
  return row.state === 'contradicted' || row.state === 'unknown'
}

export interface Amounts {
  readonly amount: number | string | null
  readonly currency: string | null
  readonly quantity: number | string | null
}

/**
 * Reads amount, currency and quantity from a JSON body, or else from the fields that are expected in the receipt. All
 * are `null` once the body is pruned.
 */
function readAmounts(entry: JournalEntry): Amounts {
  const body = parseBodyFields(entry.request.body)
  const field = (name: string): JsonValue | undefined => body[name] ?? entry.expected[name]
  const [amount, currency, quantity] = [field('amount'), field('currency'), field('quantity')]
  const isNumber = (value: unknown): value is number | string => typeof value === 'number' || typeof value === 'string'
  return {
    amount: isNumber(amount) ? amount : null,
    currency: typeof currency === 'string' ? currency : null,
    quantity: isNumber(quantity) ? quantity : null,
  }
}

function parseBodyFields(text: string | null): Readonly<Record<string, JsonValue>> {
  try {
    const value: unknown = JSON.parse(text ?? '{}')
    const isObject = typeof value === 'object' && value !== null && !Array.isArray(value)
    // The cast is safe, because JSON.parse returns only JSON values.
    return isObject ? (value as Record<string, JsonValue>) : {}
  } catch {
    return {}
  }
}
