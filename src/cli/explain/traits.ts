/** How the commands treat an entry that is not an ordinary write. `getTraits` in ../addons.ts finds an entry's traits. */
import type { EntryAlert } from 'billonce/admin'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import type { Output } from '../output/output.ts'
import type { Advice } from './advice.ts'

/** The traits of one entry. Wherever one is missing or returns `undefined`, the rules for an ordinary write apply. */
export interface EntryTraits {
  /** Says what the entry's state means, and why it is in that state. */
  readonly explainState?: () => string | undefined
  readonly explainContradiction?: () => string | undefined
  /** Shown in place of the stored `progress` of an `accepted` entry. */
  readonly progress?: string
  /** `show` leaves out the request, because the entry stands for none. */
  readonly hasNoRequest?: boolean
  /** Fields that `show --json` adds. */
  readonly json?: object | undefined
  readonly readRelated?: (store: JournalStore) => Promise<RelatedEntries>
  /** The entry has the operation ID of another entry, which a reference without a kind selects first. */
  readonly isSecondary?: boolean

  readonly adviseOnAlert?: (alert: EntryAlert) => Advice | undefined
  /** The next step while the entry has no alert. */
  readonly adviseOnState?: (revisions: readonly JournalEntry[]) => Advice
  /** The alerts whose advice `adviseOnState` replaces, because it has newer information than the journal. */
  readonly outdatedAlerts?: readonly string[]
  /** The entry still needs its alert's step after an acknowledgment, whatever its stored state. */
  readonly isUnsettled?: boolean

  /** Says why `retry` cannot send the entry. */
  readonly explainNoRetry?: (hasBaseUrl: boolean, formatNextStep: () => Promise<string>) => Promise<string | undefined>
  /** Printed after evidence was recorded. */
  readonly evidenceNote?: string
  /** A command that leaves the entry open still exits with 0. */
  readonly mayStayOpen?: boolean
  /** Runs `cancel` without `--force`. `cancelWrite` does what that command does to an ordinary write. */
  readonly cancel?: (store: JournalStore, out: Output, cancelWrite: () => Promise<unknown>) => Promise<void>
}

/** Other entries that `show` lists with an entry. */
export interface RelatedEntries {
  readonly title: string
  /** Their field in `show --json`. */
  readonly field: string
  readonly entries: readonly JournalEntry[]
}
