/** The steps that both `collect` and the handler take. */
import { raceDeadline } from '../core/async.ts'
import { describeCallbackError } from '../core/billing-api/credentials.ts'
import { readCall } from '../core/client/call-options.ts'
import { describeOperation, mustBe } from '../core/errors.ts'
import type { Call } from '../core/feature-api.ts'
import { isCheckoutTry } from '../core/model/entry/checkout-try.ts'
import type { EntryNotes, JournalEntry, RejectedEntry } from '../core/model/entry/entry.ts'
import type { AnyWriteDefinition } from '../core/model/operation/operation.ts'
import { readActionUrl } from '../core/model/outcome/outcome.ts'
import { readJsonObject } from '../core/util/json.ts'
import type { JsonObject } from '../core/util/json.ts'
import { writeLog } from '../core/util/logger.ts'
import { CALLBACK_TIMEOUT_MS, isUpToDate, loadRow, parseInvoice } from './invoice.ts'
import type { Collector } from './invoice.ts'
import { mayBeDecline } from './next-step.ts'
import type { NextStep } from './next-step.ts'
import type { InvoiceDecline } from './options.ts'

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

/** @param rejected `undefined` if the invoice has no card */
export function describeDecline(
  { client }: Collector,
  rejected: RejectedEntry | undefined,
  revisions: readonly JournalEntry[],
): InvoiceDecline {
  const { scope } = client.settings
  if (!rejected) return { scope, code: 'no-card', declines: 0 }

  const { attempts, fingerprint, rejection } = rejected
  // After a 5xx, a person has had to confirm the decline. Only the attempt has its code, which may say "stolen".
  const code = rejection.code ?? attempts.findLast((attempt) => attempt.code !== undefined)?.code ?? 'declined'
  const withCard = revisions.filter((other) => other.fingerprint['paymentMethod'] === fingerprint['paymentMethod'])
  return { scope, code, declines: withCard.filter(mayBeDecline).length }
}

/**
 * Passes the link of a payment that waits for 3-D Secure to the application. Until that has worked, the entry keeps its
 * `unseen` flag, which raises an alert. Never rejects.
 *
 * @returns the entry as it is stored afterwards
 */
export async function passOnLink(collector: Collector, entry: JournalEntry): Promise<JournalEntry> {
  const { onActionRequired } = collector.table
  const { clock } = collector.client.journal
  const { operationId: id, scope } = entry
  const isDue = entry.state === 'accepted' && entry.progress === 'requires_action' && entry.notes?.unseen
  if (!isDue || !onActionRequired || isCheckoutTry(entry) || entry.contradiction) return entry

  try {
    // The link would have the customer confirm an old price or card.
    if (!isUpToDate(entry, parseInvoice(await loadRow(collector, id)))) return entry

    const action = { scope, url: readActionUrl(entry.nextAction) }
    const passing = Promise.resolve(onActionRequired(id, action)).then(() => true)
    const isPassed = await raceDeadline(clock, passing, clock.monotonicMs() + CALLBACK_TIMEOUT_MS)
    mustBe(isPassed, 'invoices.onActionRequired', 'done within 10 s')

    return await setNotes(collector, entry, { unseen: undefined })
  } catch (error) {
    const cause = describeCallbackError('invoices.load or onActionRequired', error)
    writeLog('error', `billonce: ${describeOperation(entry)} waits for 3-D Secure, but has no link yet. ${cause}`)
    return entry
  }
}

/** Changes an entry's notes, unless it has left its state meanwhile. */
export function setNotes({ client }: Collector, target: JournalEntry, notes: EntryNotes): Promise<JournalEntry> {
  const names = Object.keys(notes) as (keyof EntryNotes)[]
  return client.journal.change(target, (entry) => {
    const isNew = entry.state === target.state && names.some((name) => entry.notes?.[name] !== notes[name])
    return isNew ? { ...entry, notes: { ...entry.notes, ...notes }, version: entry.version + 1 } : entry
  })
}
