/** What the client option `invoices` adds to a client. `billonce/invoices` implements it, so a page does not load it. */
import type { AcceptedEntry, DeliverableEntry, JournalEntry } from '../model/entry/entry.ts'

export interface InvoiceHooks {
  /** Whether the entry is an invoice's charge. Other charges go to the options `isOwed` and `onSettled`. */
  isInvoice(entry: JournalEntry): boolean
  /** Takes the place of the option `isOwed`. */
  isOwed(charge: DeliverableEntry): Promise<boolean>
  /** Takes the place of `onSettled.charge`. If it rejects, it runs again. */
  settle(charge: JournalEntry): Promise<void>
  /**
   * Gets every write that a response has just left `accepted`. Never rejects.
   *
   * @returns the entry as it is stored afterwards
   */
  onAccepted(entry: AcceptedEntry): Promise<JournalEntry>
}
