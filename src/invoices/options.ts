/** The options of `defineInvoices` and `collect`, and their validation. */
import type { BillingClientOptions } from '../core/client/options.ts'
import { mustBe, throwInvalid } from '../core/errors.ts'
import { assertKnownOptions } from '../core/util/option-readers.ts'

/** Only an `open` invoice is charged. Each other status stops its charge. */
export type InvoiceStatus = 'open' | 'paid' | 'void' | 'canceled' | 'refunded' | 'uncollectible'

/** An invoice or an order, as your own data has it now. Other fields are ignored, so it may be a database row. */
export interface Invoice {
  /** Any other value, such as `draft`, is an error, so that a stored charge waits instead of being dropped. */
  readonly status: InvoiceStatus
  /**
   * The price in minor units. A whole number that your database returns as a string or a BigInt works too. Close an
   * invoice of 0 yourself, because `collect` throws for it.
   */
  readonly amount: number | string | bigint
  /** An ISO 4217 code, such as `eur`. */
  readonly currency: string
  /**
   * The saved card that `collect` charges, never a single-use token. `null` or an empty string means that there is no
   * card, so nothing is charged. `'default'` charges the default card of `customer`.
   * @default none, which is enough for a checkout, but makes `collect` throw
   */
  readonly paymentMethod?: string | null | undefined
  /**
   * The ID that `markPaid` has stored, or `null`. **Leave it `null` for a transfer, or any other payment that billonce
   * has not sent.** Otherwise billonce takes that payment for its own, and retries a charge to get its receipt.
   */
  readonly paymentId: string | number | bigint | null
  /**
   * From this time on, the next `collect` gives a card that was declined earlier one more try, or sends the link of an
   * open 3-D Secure again. Set it to the current time whenever the customer gives a card, even the same one.
   * @default none; a declined card is not sent again
   */
  readonly mayRetryAt?: Date | string | null | undefined
  /** The billing API's ID of the customer who pays. */
  readonly customer?: string | null | undefined
  /** A note that is sent with the charge. */
  readonly description?: string | null | undefined
  /**
   * Your own JSON data, which is sent with the charge. billonce adds the invoice's ID as `invoice`, so that support can
   * find the payment, unless you have a field of that name, or one whose value is that ID.
   * @default `{ invoice: id }`
   */
  readonly metadata?: object | null | undefined
}

/** What every function of {@link InvoicesOptions} gets. */
export interface InvoiceContext {
  /** With `createTenants`, it tells the tenants apart. */
  readonly scope: string
}

/** A payment that billonce has made for an invoice. */
export interface InvoicePayment extends InvoiceContext {
  /** The billing API's ID of the payment. */
  readonly paymentId: string
  /** What was charged, in minor units. */
  readonly amount: number
  /** The currency that was charged. */
  readonly currency: string
}

/** Why an open invoice needs another card. */
export interface InvoiceDecline extends InvoiceContext {
  /**
   * The billing API's code for the last decline, such as `insufficient_funds`, or `declined` if it has given none. It is
   * `no-card` if the invoice has no card, so that nothing was sent.
   */
  readonly code: string
  /** How often this card was declined for this invoice. 0 with `no-card`. */
  readonly declines: number
  /**
   * The same in each repeat of this call, such as a nightly job's for an invoice without a card. It differs for each
   * decline and each invoice. Send one message for each value.
   */
  readonly noticeId: string
}

/** A payment that waits for 3-D Secure. */
export interface InvoiceAction extends InvoiceContext {
  /** The link for the customer, or `undefined` if the response had none. */
  readonly url: string | undefined
  /**
   * The same in each repeat of this call, and new when the customer asks for the link again. Send one message for each
   * value.
   */
  readonly noticeId: string
}

/** Describes your table of invoices. Each function can run more than once, so make it safe to repeat. */
export interface InvoicesOptions {
  /**
   * Reads the invoice from your primary database, within 10 s. If it throws or finds none, `collect` throws, and a stored
   * charge waits. So void an invoice instead of deleting it.
   */
  readonly load: (
    id: string,
    context: InvoiceContext,
  ) => PromiseLike<Invoice | null | undefined> | Invoice | null | undefined
  /**
   * Sets `status` to `paid` and stores `paymentId`, but only if the invoice is still open for this amount. billonce loads
   * the invoice afterwards. If it was closed or repriced during the payment, you get the alert `not-owed`.
   */
  readonly markPaid: (id: string, payment: InvoicePayment) => unknown
  /**
   * Runs once the invoice shows this payment. Ship here. If it throws, it runs again.
   * @default none
   */
  readonly onPaid?: ((id: string, payment: InvoicePayment) => unknown) | undefined
  /**
   * Runs if an open invoice's card was declined, or if it has no card. It does not run for a card that a checkout's
   * customer has entered, because the page shows that decline. If it throws, it runs again, or `collect` throws.
   *
   * To fall back to another card, store that card here, or `null` if none is left, and collect the invoice again. So
   * that this ends, a process leaves out the third call in a row with the same `noticeId`, if each has come within ten
   * minutes of the last. After five failures in a row, `collect` throws the last error for a minute instead.
   * @default none; a decline raises the alert `rejected`, and `collect` throws for an invoice without a card
   */
  readonly onDeclined?: ((id: string, decline: InvoiceDecline) => unknown) | undefined
  /**
   * Runs if a payment of `collect` waits for 3-D Secure. Send `url` to the customer, within 10 s. If that fails,
   * it runs again in each job, and at each status check of `start()` or `resume()`. It also runs once for each
   * later value of `mayRetryAt`.
   * @default none; the payment raises the alert `action-required`, as it does if this function keeps failing
   */
  readonly onActionRequired?: ((id: string, action: InvoiceAction) => unknown) | undefined
  /**
   * Tells invoices from the client's other charges, by their operation ID. Those go to the client's `isOwed` and
   * `onSettled.charge`.
   *
   * @example
   * const invoices = defineInvoices({ ...table, isInvoice: (id) => id.startsWith('inv-') })
   * @default every charge of the client is an invoice, so `charge` throws if `load` finds none
   */
  readonly isInvoice?: ((id: string, context: InvoiceContext) => boolean) | undefined
}

/** The options of `collect`. */
export interface CollectOptions {
  /**
   * `true`: returns as soon as the charge is stored. `start()`, `resume()` or `deliverAll` then sends it.
   * @default `false`
   */
  readonly background?: boolean | undefined
  /**
   * How long the call may take, in milliseconds.
   * @default the client's `retry.deadlineMs`
   */
  readonly deadlineMs?: number | undefined
  /** Ends the call. A stored charge is still sent. */
  readonly signal?: AbortSignal | undefined
}

const REQUIRED = ['load', 'markPaid'] as const
const OPTIONAL = ['onPaid', 'onDeclined', 'onActionRequired', 'isInvoice'] as const

/** @throws {InvalidInputError} a function is missing or misspelled */
export function assertOptions(options: InvoicesOptions): void {
  assertKnownOptions(options, [...REQUIRED, ...OPTIONAL], 'invoices.')
  for (const name of [...REQUIRED, ...OPTIONAL.filter((one) => options[one] !== undefined)])
    mustBe(typeof options[name] === 'function', `invoices.${name}`, 'a function')
}

/** @throws {InvalidInputError} a callback of the client would never run, or its other charges would have no handler */
export function assertClientFits({ isInvoice }: InvoicesOptions, { isOwed, onSettled }: BillingClientOptions): void {
  // Without a handler, an order that is paid after its call has returned would neither ship nor raise an alert.
  if (isInvoice) return mustBe(onSettled?.charge, 'onSettled.charge', 'set for the charges that are not invoices')

  if (isOwed ?? onSettled?.charge)
    throwInvalid(
      isOwed ? 'isOwed' : 'onSettled.charge',
      'would never run, because invoices takes every charge. Remove it. If you have other charges, pass isInvoice to defineInvoices',
    )
}
