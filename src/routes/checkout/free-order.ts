/** The revision that completes an order of 0. Providers reject that amount, so it has no request to send. */
import { TRY_FIELD } from '../../core/model/entry/checkout-try.ts'
import { getEntryBase, initEntry } from '../../core/model/entry/entry.ts'
import type { EntryDraft, SucceededEntry } from '../../core/model/entry/entry.ts'
import type { ChargeReceipt } from '../../core/model/operation/builtin-writes.ts'
import { createFingerprint } from '../../core/model/operation/fingerprint.ts'
import { deriveKey } from '../../core/model/operation/key.ts'
import type { OperationId } from '../../core/model/operation/key.ts'
import type { ClientInternals } from '../../core/client/internals.ts'

/** The same ID that `stripePayments` gives such a payment. */
const FREE_PAYMENT_ID = 'free'

export interface FreeTry {
  readonly operationId: OperationId
  readonly revision: number
  readonly currency: string
  readonly digest: string
}

/** It is stored as succeeded from its first version on, so that no process can ever send it. */
export function createFreeRevision(
  { journal, settings }: ClientInternals,
  { operationId, revision, currency, digest }: FreeTry,
): SucceededEntry {
  const nowMs = journal.clock.nowMs()
  const identity = { ...journal.endpointScope, kind: 'charge', subject: null, operationId }
  const key = deriveKey(identity, revision)
  const keyHeader = { name: 'idempotency-key', value: key }
  const price = { amount: 0, currency }

  const draft: EntryDraft = {
    ...identity,
    key,
    endpointNamed: settings.endpointNamed,
    revision,
    // The stored format requires a request, and a body of `null` would mean that the entry is pruned.
    request: { method: 'POST', path: 'free', contentType: 'application/json', body: '{}', headers: {}, keyHeader },
    fingerprint: { ...createFingerprint(price), [TRY_FIELD]: digest },
    expected: price,
    volatileFields: [],
    dialect: { name: settings.dialect.name, version: settings.dialect.version },
    keyed: false,
    longestRequestMs: 0,
    namedAtMs: nowMs,
    eventAtMs: null,
    mayPredateJournal: false,
    window: { names: 'own', startAtMs: null, lengthMs: 0, marginMs: 0 },
    sendBeforeAtMs: null,
    acceptUntilAtMs: null,
  }
  const receipt: ChargeReceipt = { id: FREE_PAYMENT_ID, status: 'succeeded', ...price, reply: {} }
  return { ...getEntryBase(initEntry(draft, nowMs)), state: 'succeeded', receipt, settledAtMs: nowMs }
}
