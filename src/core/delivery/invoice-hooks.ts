/** What the client option `invoices` adds to a client. `billonce/invoices` implements it, so a page does not load it. */
import type { AcceptedEntry, DeliverableEntry, JournalEntry } from '../model/entry/entry.ts'
import type { OperationIdentity } from '../model/operation/key.ts'

/** The option `invoices`, as a client's settings hold it. */
export interface InvoiceSettings {
  /** Whether the operation is an invoice's charge. Other charges go to the options `isOwed` and `onSettled`. */
  readonly isInvoice: (operation: Omit<OperationIdentity, 'subject'>) => boolean
  /** Whether the application has `onActionRequired`. */
  readonly sendsLinks: boolean
  /** Creates the hooks of one client. With `createTenants`, each scope has its own. */
  readonly createHooks: (getClient: () => object) => InvoiceHooks
}

/** Nothing has failed, but an invoice is still open, and nothing will charge it until a person or a job acts. */
export interface Reminder {
  /** Tells the reader of the log what to do. */
  readonly message: string
}

export interface InvoiceHooks extends Pick<InvoiceSettings, 'isInvoice'> {
  /** Rejects if a new charge that does not come from `collect` would be taken for an invoice that does not exist. */
  assertFound(operationId: string): Promise<void>
  /** Takes the place of the option `isOwed`. */
  isOwed(charge: DeliverableEntry): Promise<boolean>
  /** Takes the place of `onSettled.charge`. If it rejects or returns a reminder, it stays due and runs again. */
  settle(charge: JournalEntry): Promise<Reminder | undefined>
  /**
   * Gets every purchase that a response has just left `accepted`. Never rejects.
   *
   * @returns the entry as it is stored afterwards
   */
  onAccepted(entry: AcceptedEntry): Promise<JournalEntry>
  /** Gets an entry for which `needsLink` holds, at each look-up of `start()`. Never rejects. */
  resendLink(entry: JournalEntry): Promise<JournalEntry>
  /** Like `resendLink`, for those that a pass has found. */
  resendLinks(entries: readonly JournalEntry[], isOver: () => boolean): Promise<void>
}
