/** The steps that both `collect` and the handler take. */
import { readCall } from '../core/client/call-options.ts'
import type { Call } from '../core/feature-api.ts'
import type { EntryNotes, JournalEntry } from '../core/model/entry/entry.ts'
import type { AnyWriteDefinition } from '../core/model/operation/operation.ts'
import { readJsonObject } from '../core/util/json.ts'
import type { JsonObject } from '../core/util/json.ts'
import type { Collector } from './invoice.ts'
import type { NextStep } from './next-step.ts'

/** @throws {InvalidInputError} a value of the invoice cannot be charged, such as its currency */
export function createCall(
  { client }: Collector,
  operationId: string,
  { invoice, revision }: NextStep & { kind: 'send' },
  background: boolean,
): Call {
  // Every client defines the built-in kinds.
  const definition = client.billingApi.definitions.get('charge') as AnyWriteDefinition
  const params = { ...invoice.params, metadata: addInvoiceId(invoice.params.metadata, operationId) }
  const { call } = readCall(client, definition, params, { operationId, revision })
  return { ...call, background, tryAgain: revision > 1, isCollected: true }
}

/** Without the ID, neither the billing API's webhook nor support can tell which invoice a payment is for. */
function addInvoiceId(given: object | undefined, id: string): JsonObject {
  const metadata = readJsonObject(given ?? {}, 'invoice.metadata')
  // An application that sends the ID under another name may have an API that rejects unknown fields.
  const hasId = Object.values(metadata).some((value) => value === id || value === Number(id))
  return hasId ? metadata : { invoice: id, ...metadata }
}

/** Changes an entry's notes, unless it has left its state meanwhile. */
export function setNotes({ client }: Collector, target: JournalEntry, notes: EntryNotes): Promise<JournalEntry> {
  const names = Object.keys(notes) as (keyof EntryNotes)[]
  return client.journal.change(target, (entry) => {
    const isNew = entry.state === target.state && names.some((name) => entry.notes?.[name] !== notes[name])
    return isNew ? { ...entry, notes: { ...entry.notes, ...notes }, version: entry.version + 1 } : entry
  })
}
