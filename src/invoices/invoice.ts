/** Loads an invoice from the application, validates it, and compares stored charges with it. */
import { raceDeadline } from '../core/async.ts'
import type { ClientInternals } from '../core/client/internals.ts'
import { mustBe } from '../core/errors.ts'
import { isCheckoutTry } from '../core/model/entry/checkout-try.ts'
import type { DeliverableEntry, JournalEntry } from '../core/model/entry/entry.ts'
import type { ChargeParams } from '../core/model/operation/builtin-writes.ts'
import { createFingerprint, findDifferingFields } from '../core/model/operation/fingerprint.ts'
import { parseObjectId } from '../core/model/operation/identifiers.ts'
import { parseAmount } from '../core/model/operation/money.ts'
import { readTimeMs } from '../core/model/operation/timestamp.ts'
import type { JsonObject } from '../core/util/json.ts'
import type { Invoice, InvoicesOptions, InvoiceStatus } from './options.ts'

export const CALLBACK_TIMEOUT_MS = 10_000
/** The application's database may be ahead of the journal's clock, so a `mayRetryAt` this near means "now". */
export const MAX_CLOCK_LEAD_MS = 10_000
const STATUSES: readonly InvoiceStatus[] = ['open', 'paid', 'void', 'canceled', 'refunded', 'uncollectible']
const DEFAULT_CARD = 'default'

/** The application's functions, and the client of one scope. */
export interface Collector {
  readonly table: InvoicesOptions
  readonly client: ClientInternals
}

interface InvoiceBase {
  readonly paymentId: string | undefined
  /** The saved card, `DEFAULT_CARD`, or `undefined` if there is none. */
  readonly card: string | undefined
}

export interface OpenInvoice extends InvoiceBase {
  readonly status: 'open'
  readonly mayRetryAtMs: number | undefined
  readonly params: ChargeParams
}

/** An invoice whose values have been validated. A closed one needs no valid price or card. */
export type InvoiceFacts = OpenInvoice | (InvoiceBase & { readonly status: Exclude<InvoiceStatus, 'open'> })

/** @throws if `load` throws or takes too long */
export async function loadRow({ table, client }: Collector, id: string): Promise<Invoice | null | undefined> {
  const { clock, endpointScope } = client.journal
  const loading = Promise.resolve(table.load(id, { scope: endpointScope.scope })).then((row) => ({ row }))
  const loaded = await raceDeadline(clock, loading, clock.monotonicMs() + CALLBACK_TIMEOUT_MS)
  mustBe(loaded, 'invoices.load', 'done within 10 s')
  return loaded.row
}

/**
 * A value that is missing or misspelled must not pass for a change, which would cancel a charge, or send another card.
 *
 * @param needsCard whether the saved card decides what happens. A checkout's table needs no such column
 * @throws {InvalidInputError} the row is missing or invalid
 */
export function parseInvoice(row: Invoice | null | undefined, { needsCard }: { needsCard: boolean }): InvoiceFacts {
  mustBe(
    row,
    'invoices.load',
    'able to find the invoice. Commit it before its job, and never delete it. For other charges, pass isInvoice',
  )
  const { status, currency } = row
  mustBe(STATUSES.includes(status), 'invoice.status', `one of ${STATUSES.join(', ')}`)

  const givenId: unknown = parseObjectId(row.paymentId)
  const isId = typeof givenId === 'string' || typeof givenId === 'number' || typeof givenId === 'bigint'
  mustBe(isId || givenId === null, 'invoice.paymentId', 'what markPaid has stored, or else null')
  const paymentId = (isId && givenId && normalizeId(String(givenId))) || undefined
  const givenCard: unknown = parseObjectId(row.paymentMethod)
  const card = (typeof givenCard === 'string' && givenCard) || undefined
  if (status !== 'open') return { status, paymentId, card }

  const amount = parseAmount(row.amount as number)
  mustBe(Number.isSafeInteger(amount), 'invoice.amount', 'a whole number of minor units, such as 4999 for 49.99 USD')
  mustBe(typeof currency === 'string', 'invoice.currency', 'a string')

  const customer = parseObjectId(row.customer) ?? undefined
  mustBe(
    typeof givenCard === 'string' || givenCard === null || (givenCard === undefined && !needsCard),
    'invoice.paymentMethod',
    `the ID of a saved card, '${DEFAULT_CARD}' for the customer's default card, or null if there is no card`,
  )
  mustBe(card !== DEFAULT_CARD || customer, 'invoice.customer', `set if paymentMethod is '${DEFAULT_CARD}'`)

  return {
    status,
    paymentId,
    card,
    mayRetryAtMs: row.mayRetryAt ? readTimeMs(row.mayRetryAt, 'invoice.mayRetryAt') : undefined,
    params: {
      amount,
      currency,
      customer,
      paymentMethod: card === DEFAULT_CARD ? undefined : card,
      description: row.description || undefined,
      metadata: row.metadata ?? undefined,
    },
  }
}

/** A column may return an ID padded or in another case, as `char(n)` and `uuid` do. */
function normalizeId(id: string): string {
  return id.trim().toLowerCase()
}

export function isPaidBy({ paymentId }: InvoiceFacts, receiptId: string): boolean {
  return paymentId === normalizeId(receiptId)
}

/** Whether the charge was stored with the invoice's present values of these fields. That works after pruning too. */
export function matches(
  charge: JournalEntry,
  { params }: { readonly params: Partial<ChargeParams> },
  names: readonly (keyof ChargeParams)[],
): boolean {
  const fields = Object.fromEntries(names.map((name) => [name, params[name]])) as JsonObject
  const differing = findDifferingFields(charge.fingerprint, createFingerprint(fields), [], fields)
  return !names.some((name) => differing.includes(name))
}

/** Whether the invoice is open, and costs what this charge is for. */
export function isOpenFor(charge: JournalEntry, invoice: InvoiceFacts): boolean {
  return invoice.status === 'open' && matches(charge, invoice, ['amount', 'currency'])
}

/** Whether the invoice is open, and has this charge's price, customer and card. */
export function isUpToDate(charge: JournalEntry, invoice: InvoiceFacts): boolean {
  // Without a card, the parameters look like those for the default card.
  if (invoice.status !== 'open' || !invoice.card) return false
  return matches(charge, invoice, ['amount', 'currency', 'customer', 'paymentMethod'])
}

/** Whether a stored charge may be sent as it is. */
export function isStillWanted(charge: DeliverableEntry, invoice: InvoiceFacts): boolean {
  // A webhook has recorded this very charge, so a retry only fetches its receipt. But if the invoice has another card,
  // that one may have paid, in a later revision that a restored journal lacks. A retry would then charge twice.
  if (mayBeRecorded(charge, invoice) && (!charge.notes?.isCollected || hasSameCard(charge, invoice))) return true

  // The caller of `charge` has chosen its card, and so has a checkout's customer.
  return charge.notes?.isCollected ? isUpToDate(charge, invoice) : isOpenFor(charge, invoice)
}

/** Whether the invoice's payment may be this charge. A checkout has a webhook of its own. */
export function mayBeRecorded(charge: DeliverableEntry, { paymentId }: InvoiceFacts): boolean {
  return charge.state === 'sending' && paymentId !== undefined && !isCheckoutTry(charge)
}

function hasSameCard(charge: JournalEntry, { card }: InvoiceFacts): boolean {
  const params = { paymentMethod: card === DEFAULT_CARD ? undefined : card }
  return card !== undefined && matches(charge, { params }, ['paymentMethod'])
}
