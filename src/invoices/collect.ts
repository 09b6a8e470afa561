/**
 * `collect` brings an invoice's charge in line with the invoice, one step at a time.
 *
 * Each round reads the journal before the invoice. The invoice is then at least as new as the revisions, and a write
 * that rests on outdated revisions fails its compare-and-set. So two workers that see one decline open one revision.
 */
import { raceDeadline } from '../core/async.ts'
import {
  DeliveryAbortedError,
  describeOperation,
  mustBe,
  OperationConflictError,
  RevisionRefusedError,
  throwInvalid,
} from '../core/errors.ts'
import { buildOutcome, waitForJournal } from '../core/feature-api.ts'
import type { WaitBudget } from '../core/feature-api.ts'
import { isCheckoutTry } from '../core/model/entry/checkout-try.ts'
import { isOpen, isWithCustomer, toEntryGlimpse } from '../core/model/entry/entry.ts'
import type { JournalEntry, PendingEntry } from '../core/model/entry/entry.ts'
import { isUnhandled } from '../core/model/entry/handler-state.ts'
import { advance } from '../core/model/entry/transitions.ts'
import type { OperationId } from '../core/model/operation/key.ts'
import type { Outcome, Queued } from '../core/model/outcome/outcome.ts'
import { describeWait } from '../core/util/time.ts'
import { describeDecline, notifyUnlessLooping } from './decline.ts'
import { isUpToDate, loadRow, MAX_CLOCK_LEAD_MS, parseInvoice } from './invoice.ts'
import type { Collector, InvoiceFacts } from './invoice.ts'
import { renewLinkIfAsked, resendLink } from './link.ts'
import { decideNextStep } from './next-step.ts'
import type { NextStep } from './next-step.ts'
import { createCall, setNotes } from './steps.ts'

/** A call cancels, sends, and follows a decline with the next card. The handler does whatever is left after that. */
const MAX_ROUNDS = 5
const NO_CARD = 'a card that was not declined. To be told of an invoice without one instead, pass onDeclined'

export interface CollectCall {
  readonly id: OperationId
  readonly background: boolean
  readonly budget: WaitBudget
}

interface Situation {
  readonly revisions: readonly JournalEntry[]
  readonly invoice: InvoiceFacts
  readonly step: NextStep
}

export async function collect(collector: Collector, call: CollectCall): Promise<Outcome | Queued | undefined> {
  const { clock } = collector.client.journal
  let situation = await waitForRetryTime(collector, call, await readSituation(collector, call))

  for (let round = 1; ; round += 1) {
    const isLast = (): boolean => round === MAX_ROUNDS || clock.monotonicMs() >= call.budget.deadlineAtMs
    const { step } = situation
    const { kind } = step

    let outcome: Outcome | Queued | undefined
    try {
      outcome = await takeStep(collector, call, situation)
    } catch (error) {
      // Another worker has just stored this revision, with other values.
      const hasLostRace = kind === 'send' && error instanceof OperationConflictError
      if (!hasLostRace || isLast()) throw error

      situation = await readSituation(collector, call)
      continue
    }

    const hasEnded = outcome?.status === 'rejected' || outcome?.status === 'canceled'

    // The handler leaves a checkout's failure to the page, so only this call can go on.
    if (hasEnded && step.kind === 'continue' && isCheckoutTry(step.entry) && round < MAX_ROUNDS) {
      situation = await readSituation(collector, call)
      continue
    }

    // If the charge has ended unpaid, the invoice may have a new card or price.
    const mayGoOn = kind === 'cancel' || (hasEnded && (kind === 'send' || kind === 'continue'))
    if (!mayGoOn || isLast()) return outcome

    // The handler follows that charge up too, and raises an alert if it cannot. It also tells `onDeclined`.
    const next = await readSituation(collector, call).catch(() => undefined)
    const isTold = next?.step.kind === 'rejected' || (next?.step.kind === 'no-card' && collector.table.onDeclined)
    if (!next || (hasEnded && isTold)) return outcome

    situation = next
  }
}

/**
 * Waits for a `mayRetryAt` that is only ahead because two clocks differ. That also holds for a new card: if it were
 * declined before that time, the same value would give it a second try.
 */
async function waitForRetryTime(collector: Collector, call: CollectCall, situation: Situation): Promise<Situation> {
  const { clock, closing } = collector.client.journal
  const { invoice, step } = situation
  if (invoice.status !== 'open' || (step.kind !== 'rejected' && step.kind !== 'send')) return situation

  const waitMs = Math.ceil((invoice.mayRetryAtMs ?? 0) - clock.nowMs())
  if (waitMs <= 0 || waitMs > MAX_CLOCK_LEAD_MS) return situation
  if (clock.monotonicMs() + waitMs >= call.budget.deadlineAtMs)
    throw new RevisionRefusedError(
      `The invoice's mayRetryAt is just ahead, but past the deadline of this call. Nothing was sent. Call again in ${describeWait(waitMs)} (retryAfterMs).`,
      { reason: 'too-soon', retryAfterMs: waitMs },
    )

  await clock.sleep(waitMs + 1, call.budget.signal ?? closing)
  return await readSituation(collector, call)
}

async function readSituation(collector: Collector, { id, budget }: CollectCall): Promise<Situation> {
  const { journal } = collector.client
  const { deadlineAtMs, signal } = budget
  const revisions = await waitForJournal(journal, journal.findRevisions({ kind: 'charge', operationId: id }), budget)

  const loading = loadRow(collector, id).then((row) => parseInvoice(row, { needsCard: true }))
  const invoice = await raceDeadline(journal.clock, loading, deadlineAtMs, signal)
  if (signal?.aborted)
    throw new DeliveryAbortedError('The call was aborted. A charge that is stored is still sent.', {
      sentByThisCall: false,
      cause: signal.reason,
    })
  mustBe(invoice, 'invoices.load', 'done within the deadlineMs of collect')

  return { revisions, invoice, step: decideNextStep(revisions, invoice, journal.clock.nowMs()) }
}

/** @throws if the invoice is open and cannot go on, because it would stay open unnoticed */
async function takeStep(
  collector: Collector,
  { id, background, budget }: CollectCall,
  { revisions, invoice, step }: Situation,
): Promise<Outcome | Queued | undefined> {
  const { client, table } = collector
  const { calls } = client

  switch (step.kind) {
    case 'send':
      return await calls.run(createCall(collector, id, step, background), budget)

    case 'cancel':
      return buildOutcome(client, await waitForJournal(client.journal, cancel(collector, step.entry), budget))

    case 'continue': {
      assertCollectible(step.entry, invoice)
      const renewed = await renewLinkIfAsked(collector, step.entry, invoice, budget)
      const entry = await resendLink(collector, renewed)
      const outcome = await calls.continue(entry, { background, isCollected: true }, budget)

      const hasEnded = ['succeeded', 'rejected', 'canceled'].includes(outcome.status)
      if (!hasEnded) assertNotInTheWay(entry, invoice)
      return outcome
    }

    case 'rejected':
      // The handler leaves a checkout's decline to the page, so nobody has asked for another card yet.
      if (isCheckoutTry(step.entry)) {
        mustBe(table.onDeclined, 'invoice.paymentMethod', NO_CARD)
        await notifyUnlessLooping(collector, id, describeDecline(collector, id, step.entry, revisions))
      }
      return await calls.continue(step.entry, { background, isCollected: true }, budget)

    case 'zero-amount':
      return throwInvalid(
        'invoice.amount',
        'must be above 0 while the invoice is open. billonce charges no invoice of 0, so close it yourself',
      )

    case 'no-card':
      mustBe(table.onDeclined, 'invoice.paymentMethod', NO_CARD)
      await notifyUnlessLooping(collector, id, describeDecline(collector, id, undefined, revisions))
      return step.entry && (await reportAndEndAlert(collector, step.entry, budget))

    default:
      if (!step.entry) return undefined
      assertCollectible(step.entry, invoice)
      return await reportAndEndAlert(collector, step.entry, budget)
  }
}

/** A rejected charge needs no person once its invoice is closed, or `onDeclined` has asked for a card. */
async function reportAndEndAlert(collector: Collector, entry: JournalEntry, budget: WaitBudget): Promise<Outcome> {
  const { client } = collector
  if (entry.state === 'rejected' && !isCheckoutTry(entry))
    await waitForJournal(client.journal, setNotes(collector, entry, { unseen: undefined }), budget)
  return buildOutcome(client, entry)
}

/** @returns the stored entry, which is another worker's version if that has written first */
async function cancel({ client: { journal } }: Collector, entry: PendingEntry): Promise<JournalEntry> {
  const canceled = advance(entry, { kind: 'canceled', by: 'superseded' }, journal.clock.nowMs())
  // In the same write, so that the handler stores the new values if this process dies now.
  return await journal.tryChange(entry, { ...canceled, notes: { ...canceled.notes, isCollected: true } })
}

/** Throws if nothing more will be sent under this ID. */
function assertCollectible(entry: JournalEntry, invoice: InvoiceFacts): void {
  const isPaid = entry.state === 'succeeded' && !isUnhandled(entry) && !entry.contradiction
  const isWithdrawn = entry.state === 'canceled' && entry.by === 'caller'
  if (invoice.status !== 'open' || !(isPaid || isWithdrawn)) return

  const why = isPaid
    ? 'has succeeded, but its invoice is open. Close the invoice. Only if that payment was refunded, create an invoice with a new ID.'
    : 'was stopped with cancel, but its invoice is open. Close the invoice. If it is still owed, create one with a new ID.'
  throw new OperationConflictError(`${describeOperation(entry)} ${why}`, { fields: [], entry: toEntryGlimpse(entry) })
}

/**
 * A customer may never finish 3-D Secure, and nothing follows a payment of `charge` or a checkout. Neither raises an
 * alert, so the invoice would stay open unnoticed if that payment failed.
 */
function assertNotInTheWay(entry: JournalEntry, invoice: InvoiceFacts): void {
  if (invoice.status !== 'open' || !isOpen(entry)) return

  const isOwn = entry.notes?.isCollected === true
  const goesOn = isOwn
    ? !isWithCustomer(entry) || isUpToDate(entry, invoice)
    : !isCheckoutTry(entry) && isUpToDate(entry, invoice)
  if (goesOn) return

  throw new RevisionRefusedError(
    `${describeOperation(entry)} is still open, but is a checkout's payment, or has another card or price than its invoice. Call again once it has ended. If it waits for the customer, you can cancel it at the billing API.`,
    { reason: 'earlier-revision-open', entry: toEntryGlimpse(entry) },
  )
}
