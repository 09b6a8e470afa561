/**
 * Passes the link of a payment that waits for 3-D Secure to `onActionRequired`. Until that has worked, the entry keeps
 * its `unseen` flag, which raises an alert. Jobs and background look-ups try again.
 */
import { forEachConcurrent, raceDeadline } from '../core/async.ts'
import { describeCallbackError } from '../core/billing-api/credentials.ts'
import { describeOperation, InvalidInputError } from '../core/errors.ts'
import { lookUpEntry, mayWaitForCustomer, recordLookUp, waitForJournal } from '../core/feature-api.ts'
import type { WaitBudget } from '../core/feature-api.ts'
import { isCheckoutTry } from '../core/model/entry/checkout-try.ts'
import { isWithCustomer } from '../core/model/entry/entry.ts'
import type { AcceptedEntry, JournalEntry } from '../core/model/entry/entry.ts'
import { readActionUrl } from '../core/model/outcome/outcome.ts'
import { writeLog } from '../core/util/logger.ts'
import { MINUTE_MS } from '../core/util/time.ts'
import { CALLBACK_TIMEOUT_MS, isUpToDate, loadRow, MAX_CLOCK_LEAD_MS, parseInvoice } from './invoice.ts'
import type { Collector, InvoiceFacts } from './invoice.ts'
import type { InvoicesOptions } from './options.ts'
import { setNotes } from './steps.ts'

/** Long enough for `load`, `onActionRequired` and a journal write. Meanwhile, no other process sends the link. */
const LEASE_MS = 3 * CALLBACK_TIMEOUT_MS
/** A failure that takes this long is a timeout of the mail server or the database, and the next link would meet it too. */
const SLOW_FAILURE_MS = 1000
/** A job is waiting, and in an outage the status check may hang. */
const MAX_STATUS_WAIT_MS = 5000

/** Until when passes resend no link, in monotonic time. All tenants share it, as they share the mail server. */
const pausedUntilMs = new WeakMap<InvoicesOptions, number>()

/**
 * The first try, by the process that has received the link. Its lease begins with that response, which saves a write.
 * Never rejects.
 *
 * @returns the entry as it is stored afterwards
 */
export async function sendLink(collector: Collector, entry: JournalEntry): Promise<JournalEntry> {
  if (!isLinkDue(collector, entry)) return entry

  try {
    return (await isWanted(collector, entry)) ? await callOnActionRequired(collector, entry) : entry
  } catch (error) {
    return await release(collector, entry, error)
  }
}

/** Like `sendLink`, for each later try. */
export async function resendLink(collector: Collector, target: JournalEntry): Promise<JournalEntry> {
  const { journal } = collector.client
  const isFree = (entry: JournalEntry): entry is AcceptedEntry =>
    isLinkDue(collector, entry) && getLeaseEndMs(entry) <= journal.clock.nowMs()
  if (!isFree(target)) return target

  let leased: AcceptedEntry | undefined
  try {
    if (!(await isWanted(collector, target))) return target

    const stored = await journal.change(target, (entry, nowMs) => {
      const notes = { ...entry.notes, linkLeaseUntilMs: nowMs + LEASE_MS }
      leased = isFree(entry) ? { ...entry, notes, version: entry.version + 1 } : undefined
      return leased ?? entry
    })
    return leased ? await callOnActionRequired(collector, leased) : stored
  } catch (error) {
    if (leased) return await release(collector, leased, error)
    logFailure(target, error)
    return target
  }
}

/** After a slow failure, it leaves the other links to a later pass, so that this one keeps its time for the writes. */
export async function resendLinks(
  collector: Collector,
  entries: readonly JournalEntry[],
  isOver: () => boolean,
): Promise<void> {
  const { client, table } = collector
  const { clock } = client.journal

  await forEachConcurrent(entries, client.settings.concurrency, async (entry) => {
    const beganAtMs = clock.monotonicMs()
    if (isOver() || beganAtMs < (pausedUntilMs.get(table) ?? 0)) return

    const { notes } = await resendLink(collector, entry)
    const endedAtMs = clock.monotonicMs()
    if (notes?.unseen && endedAtMs - beganAtMs >= SLOW_FAILURE_MS) pausedUntilMs.set(table, endedAtMs + MINUTE_MS)
  })
}

/**
 * A customer who has lost the link gives the same card again. So each new value of `mayRetryAt` makes the link due once
 * more, unless the payment has moved on since its last status check.
 *
 * @returns the entry as it is stored afterwards, which may have ended
 */
export async function renewLinkIfAsked(
  { client, table }: Collector,
  target: JournalEntry,
  invoice: InvoiceFacts,
  budget: WaitBudget,
): Promise<JournalEntry> {
  const { journal } = client
  const { clock } = journal
  const mayRetryAtMs = (invoice.status === 'open' && invoice.mayRetryAtMs) || 0
  const isAsked = (entry: JournalEntry): boolean => {
    if (!isWithCustomer(entry) || !entry.notes?.isCollected) return false
    const lastAtMs = entry.notes.linkAskedAtMs ?? getResponseAtMs(entry)
    return lastAtMs < mayRetryAtMs && mayRetryAtMs <= clock.nowMs() + MAX_CLOCK_LEAD_MS
  }
  if (!table.onActionRequired || !isAsked(target) || !isUpToDate(target, invoice)) return target

  const untilMs = Math.min(clock.monotonicMs() + MAX_STATUS_WAIT_MS, (clock.monotonicMs() + budget.deadlineAtMs) / 2)
  const lookingUp = lookUpEntry(client, target).catch(() => undefined)
  const finding = await raceDeadline(clock, lookingUp, untilMs, budget.signal)
  if (finding && finding.found !== 'nothing' && !mayWaitForCustomer(finding))
    return (await waitForJournal(journal, recordLookUp(client, target, finding), budget)).entry

  const renewing = journal.change(target, (entry, nowMs) => {
    const request = { unseen: true, linkAskedAtMs: Math.max(nowMs, mayRetryAtMs), linkLeaseUntilMs: nowMs } as const
    return isAsked(entry) ? { ...entry, notes: { ...entry.notes, ...request }, version: entry.version + 1 } : entry
  })
  return await waitForJournal(journal, renewing, budget)
}

function isLinkDue({ table }: Collector, entry: JournalEntry): entry is AcceptedEntry {
  const isUnseen = isWithCustomer(entry) && entry.notes?.unseen === true
  return isUnseen && table.onActionRequired !== undefined && !isCheckoutTry(entry) && !entry.contradiction
}

/** Only `collect` makes a first try. The caller of `charge` gets the link itself. */
function getLeaseEndMs(entry: JournalEntry): number {
  return entry.notes?.linkLeaseUntilMs ?? (entry.notes?.isCollected ? getResponseAtMs(entry) + LEASE_MS : 0)
}

function getResponseAtMs({ attempts }: JournalEntry): number {
  return attempts.find(({ result }) => result === 'accepted')?.endedAtMs ?? 0
}

/** After a change of the invoice, the link would have the customer confirm an old price or card. */
async function isWanted(collector: Collector, entry: JournalEntry): Promise<boolean> {
  return isUpToDate(entry, parseInvoice(await loadRow(collector, entry.operationId), { needsCard: true }))
}

/** After a timeout, it keeps the lease, because the function may still send the link. */
async function callOnActionRequired(collector: Collector, entry: AcceptedEntry): Promise<JournalEntry> {
  const { clock } = collector.client.journal
  const { key, nextAction, notes, operationId, scope } = entry
  const action = { scope, url: readActionUrl(nextAction), noticeId: `confirm/${key}/${notes?.linkAskedAtMs ?? 0}` }

  // A function that ends late has sent the link too.
  const calling = Promise.resolve(collector.table.onActionRequired?.(operationId, action))
  const sending = calling.then(() => setNotes(collector, entry, { unseen: undefined }))
  const sent = await raceDeadline(clock, sending, clock.monotonicMs() + CALLBACK_TIMEOUT_MS)
  if (!sent)
    logFailure(
      entry,
      new InvalidInputError('invoices.onActionRequired', 'invoices.onActionRequired must be done within 10 s.'),
    )
  return sent ?? entry
}

/** Ends the lease after a failure, so that the next job or look-up tries again. Never rejects. */
async function release(collector: Collector, entry: JournalEntry, error: unknown): Promise<JournalEntry> {
  logFailure(entry, error)
  // The journal emits its own failure as an event, and the lease then runs out.
  return await setNotes(collector, entry, { linkLeaseUntilMs: 0 }).catch(() => entry)
}

function logFailure(entry: JournalEntry, error: unknown): void {
  const cause = describeCallbackError('invoices.load or onActionRequired', error)
  writeLog('error', `billonce: ${describeOperation(entry)} waits for 3-D Secure, but has no link yet. ${cause}`)
}
