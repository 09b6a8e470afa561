/** `billonce/invoices`: collects the invoices in your own table. It is a layer over `charge`, with no table or loop. */
import type { BillingClient } from '../core/client/api.ts'
import { assertSignal } from '../core/client/call-options.ts'
import { getInternals } from '../core/client/internals.ts'
import type { InvoicesOption } from '../core/client/options.ts'
import { mustBe } from '../core/errors.ts'
import { isFetchingLostResponse } from '../core/feature-api.ts'
import type { InvoiceSettings } from '../core/feature-api.ts'
import type { DeliverableEntry } from '../core/model/entry/entry.ts'
import type { ChargeReceipt } from '../core/model/operation/builtin-writes.ts'
import { readOperationId } from '../core/model/operation/key.ts'
import type { Outcome, Queued } from '../core/model/outcome/outcome.ts'
import { assertKnownOptions, readMs } from '../core/util/option-readers.ts'
import { collect } from './collect.ts'
import { isStillWanted, loadRow, matches, mayBeRecorded, parseInvoice } from './invoice.ts'
import type { Collector } from './invoice.ts'
import { resendLink, resendLinks, sendLink } from './link.ts'
import { assertClientFits, assertOptions } from './options.ts'
import type { CollectOptions, InvoicesOptions } from './options.ts'
import { settle } from './settle.ts'

export type {
  CollectOptions,
  Invoice,
  InvoiceAction,
  InvoiceContext,
  InvoiceDecline,
  InvoicePayment,
  InvoicesOptions,
  InvoiceStatus,
} from './options.ts'

/** Your table of invoices. Pass it to a client or to `createTenants`, as the option `invoices`. */
export interface Invoices extends InvoicesOption {
  /**
   * Charges an open invoice's saved card now. Call it when the invoice is due, and again if it changes after that. It is
   * safe to repeat: a paid or closed invoice is not charged, and a declined card is not sent again.
   *
   * You need not read the outcome. The result goes to `onPaid`, `onDeclined` or `onActionRequired`, or raises an alert.
   * **If the call throws, let the job fail**, because the charge may not be stored.
   *
   * @param billing a client that has these `invoices`
   * @param id the invoice's ID, which is also the `operationId` of its charge
   * @returns the charge's outcome, or `undefined` if there is no charge, because the invoice is closed or has no card
   * @throws {InvalidInputError} the invoice is missing, invalid or for 0, or it has no card and there is no `onDeclined`
   * @throws {OperationConflictError} the invoice is open, but its charge has already succeeded, or was stopped with `cancel`
   * @throws {RevisionRefusedError} another payment for the invoice is still open, or its card was declined moments ago
   */
  readonly collect: (
    billing: BillingClient,
    id: string,
    options?: CollectOptions,
  ) => Promise<Outcome<ChargeReceipt> | Queued | undefined>
}

/**
 * Describes your table of invoices, so that billonce can collect them. It loads an invoice before it sends a charge, and
 * again before it ships. So a charge follows a new price or card, and stops once the invoice is closed.
 *
 * @throws {InvalidInputError} a function is missing or misspelled
 * @example
 * ```ts
 * import { createBillingClient } from 'billonce'
 * import { defineInvoices } from 'billonce/invoices'
 *
 * const invoices = defineInvoices({
 *   async load(id) {
 *     const sql = `SELECT status, amount, currency, payment_method AS "paymentMethod", payment_id AS "paymentId"
 *       FROM invoices WHERE id = $1`
 *     return (await pool.query(sql, [id])).rows[0]
 *   },
 *   async markPaid(id, { paymentId, amount }) {
 *     const sql = `UPDATE invoices SET status = 'paid', payment_id = $2 WHERE id = $1 AND status = 'open' AND amount = $3`
 *     await pool.query(sql, [id, paymentId, amount])
 *   },
 *   onPaid: (id) => shipOrder(id),
 * })
 *
 * const billing = createBillingClient({ ...options, invoices })
 * billing.start()
 * await invoices.collect(billing, 'inv-991', { background: true })
 * ```
 */
export function defineInvoices(options: InvoicesOptions): Invoices {
  assertOptions(options)
  const table = { ...options }

  const connected: InvoiceSettings = {
    isInvoice: ({ kind, operationId, scope }) => kind === 'charge' && isInvoice(table, operationId, scope),
    sendsLinks: table.onActionRequired !== undefined,
    createHooks(getClient) {
      const getCollector = (): Collector => ({ table, client: getInternals(getClient()) })
      return {
        isInvoice: connected.isInvoice,
        assertFound: (id) => assertFound(getCollector(), id),
        isOwed: (charge) => isOwed(getCollector(), charge),
        settle: (charge) => settle(getCollector(), charge),
        // The caller of `charge` gets the link itself.
        onAccepted: async (entry) => (entry.notes?.isCollected ? await sendLink(getCollector(), entry) : entry),
        resendLink: (entry) => resendLink(getCollector(), entry),
        resendLinks: (entries, isOver) => resendLinks(getCollector(), entries, isOver),
      }
    },
  }

  return {
    connect(clientOptions) {
      assertClientFits(table, clientOptions)
      return connected
    },

    async collect(billing, givenId, collectOptions = {}) {
      const { calls, runIsolated, settings } = getInternals(billing)
      calls.assertOpen()
      mustBe(settings.invoices === connected, 'billing', 'a client that has these invoices as its option invoices')
      assertKnownOptions(collectOptions, ['background', 'deadlineMs', 'signal'], '')
      assertSignal(collectOptions.signal)

      const id = readOperationId(givenId)
      mustBe(isInvoice(table, id, settings.scope), 'id', 'one for which isInvoice returns true')
      const deadlineMs = readMs(collectOptions.deadlineMs, 'deadlineMs', undefined, 1)

      const run = async (instance: BillingClient): Promise<Outcome | Queued | undefined> => {
        const client = getInternals(instance)
        const budget = client.calls.createBudget(deadlineMs, collectOptions.signal)
        return await collect({ table, client }, { id, background: collectOptions.background === true, budget })
      }
      return await (runIsolated?.(run) ?? run(billing))
    },
  }
}

function isInvoice(table: InvoicesOptions, id: string, scope: string): boolean {
  const answer: unknown = table.isInvoice ? table.isInvoice(id, { scope }) : true
  mustBe(typeof answer === 'boolean', 'invoices.isInvoice', 'a function that returns true or false, and no promise')
  return answer
}

/** A charge without an invoice would be billed, and its result would reach no function. */
async function assertFound(collector: Collector, operationId: string): Promise<void> {
  // An application that passes `isInvoice` has sorted its charges already.
  if (collector.table.isInvoice) return

  // If the database is down, the invoice may well exist, and its payment can ship later.
  const isMissing = await loadRow(collector, operationId).then((row) => !row, isInvalidIdError)
  if (!isMissing) return

  // A stored charge may be paid, so its caller has to get the outcome.
  const revisions = await collector.client.journal.findRevisions({ kind: 'charge', operationId })
  mustBe(
    revisions.length > 0,
    'operationId',
    'the ID of an invoice that invoices.load finds, so commit the invoice first. If this charge is for something else, pass isInvoice to defineInvoices, and handle it in onSettled.charge',
  )
}

/**
 * Whether `load` has thrown because no row can have this ID, as for `top-up-1` in a `uuid` or `integer` column. That is
 * PostgreSQL's `invalid_text_representation` (https://www.postgresql.org/docs/current/errcodes-appendix.html), which
 * Drizzle passes on as `cause`, or Mongoose's `CastError` (https://mongoosejs.com/docs/tutorials/query_casting.html).
 */
function isInvalidIdError(error: unknown): boolean {
  const { cause, code, name } = Object(error) as { cause?: { code?: unknown }; code?: unknown; name?: unknown }
  return (code ?? cause?.code) === '22P02' || name === 'CastError'
}

/** The client limits the time for this itself, and pauses after a timeout. */
async function isOwed({ table, client }: Collector, charge: DeliverableEntry): Promise<boolean> {
  const { operationId: id, scope } = charge
  const invoice = parseInvoice(await table.load(id, { scope }), { needsCard: charge.notes?.isCollected === true })
  if (isStillWanted(charge, invoice)) return true

  // If only the card was replaced, one prompt retry finds out whether the old one has paid.
  const isSameDebt = invoice.status === 'open' && matches(charge, invoice, ['amount', 'currency', 'customer'])
  const hasOnlyOtherCard = (isSameDebt && invoice.card !== undefined) || mayBeRecorded(charge, invoice)
  return hasOnlyOtherCard && isFetchingLostResponse(charge, client.journal.clock.nowMs())
}
