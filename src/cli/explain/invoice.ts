/**
 * The advice for an invoice's charges. billonce loads the invoice before it sends a collected charge, so a person changes
 * the invoice and runs its job, and never has to stop or repeat a call.
 */
import { isPausedForErrors } from '#internal'
import type { EntryAlert, RetryObstacle } from 'billonce/admin'
import type { JournalEntry } from 'billonce/extend'
import type { Advice, Choice } from './advice.ts'
import { adviseOnStopped, mayHideEffect, OVERRULE_ERROR } from './stopped-write.ts'
import { adviseOnWaiting, describeFix } from './waiting-write.ts'
import { DO_NOT_CHARGE, LOOK_UP, NOT_KEPT } from './write.ts'
import { describeUrlCheck } from './wrong-url.ts'

const ENDS_BY_ITSELF = 'This alert ends within ten minutes of that, if a process runs start() or resume().'
const AFTER_NOT_APPLIED =
  'If you will bill it by hand, close the invoice before you record "not applied", or its next job charges the card too. Otherwise run that job afterwards, because billonce starts no payment by itself after such a decision.'

export const CHECK_LOAD =
  'If nothing has changed, check that load reads your primary database, that it returns the paymentId that markPaid has stored, and that your own webhook stores it too.'

export const NOT_OWED: Advice = {
  summary: 'It was paid, but its invoice was closed, repriced or reopened before onPaid had succeeded.',
  checks: ["Look the payment up at the billing API. Its ID is the alert's detail. It may be refunded already."],
  choices: [
    [
      'If another payment or a transfer has paid the invoice, refund this payment unless it is refunded. Leave the invoice as it is. Then run this',
      'acknowledge',
    ],
    [
      "To keep it as the invoice's payment, mark the invoice as paid with that ID. Ship the order yourself unless it has shipped, because onPaid will not run. Then run this",
      'acknowledge',
    ],
    [
      'Otherwise, refund it unless it is refunded. If the invoice is open, close it, because its ID cannot be charged again. To charge what is owed, create an invoice with a new ID. Then run this',
      'acknowledge',
    ],
  ],
  notes: [CHECK_LOAD],
}

/** What is wrong with the invoice, by the alert's detail. */
const INVOICE_FAULTS: Readonly<Record<string, Advice>> = {
  'no-card': {
    summary: 'Its invoice is open, but has no card that can be charged. Nothing was charged.',
    choices: [
      ["Get a card from the customer, store it in the invoice, and run the invoice's job. Or close the invoice"],
    ],
    notes: [ENDS_BY_ITSELF, 'To ask the customer without an alert, pass onDeclined to defineInvoices.'],
  },
  'zero-amount': {
    summary: 'Its invoice is open, but its amount is no longer above 0. Nothing was charged.',
    choices: [["Close the invoice. If its amount is wrong, correct it instead, and run the invoice's job"]],
    notes: [ENDS_BY_ITSELF],
  },
  'invoice-changed': {
    summary: 'It was canceled because its invoice has changed, and that invoice is still open. Nothing was charged.',
    choices: [["If it is owed, run the invoice's job. Otherwise close the invoice"]],
    notes: [ENDS_BY_ITSELF],
  },
  'needs-job': {
    summary:
      "Its invoice is still open after a payment with another card has failed. That invoice's own charge had not been finished.",
    choices: [
      [
        "If it is owed, set the invoice's mayRetryAt to now unless its card was declined, and run its job. Otherwise close the invoice",
      ],
    ],
    notes: [ENDS_BY_ITSELF],
  },
  'invalid-invoice': {
    summary: 'Its invoice is missing, or has a value that billonce cannot use. The charge may have been paid.',
    warning: DO_NOT_CHARGE,
    choices: [
      ['Correct the invoice. Your log names the value. If you have deleted it, put it back as void'],
      ['If this charge is for something else, pass isInvoice to defineInvoices, and handle it in onSettled.charge'],
    ],
    notes: [ENDS_BY_ITSELF],
  },
}

/** Returns `undefined` for other entries, and where the usual advice holds. */
export function adviseOnInvoiceAlert(alert: EntryAlert, entry: JournalEntry): Advice | undefined {
  const { reason, detail } = alert
  const { invoiceFault, isCollected } = entry.notes ?? {}
  const isHandlerDue = detail === (invoiceFault ?? 'invoices') && ['callback-due', 'undelivered'].includes(reason)
  if (isHandlerDue) return INVOICE_FAULTS[detail] ?? adviseOnDueFunction(detail)
  if (!isCollected || entry.contradiction || entry.state === 'succeeded') return undefined

  if (reason === 'action-required') return LINK_NOT_SENT
  return entry.state === 'accepted' ? undefined : adviseOnCollected(entry, alert.retryObstacles ?? [])
}

/** The next step for a collected charge without an alert. Returns `undefined` where the usual advice holds. */
export function adviseOnCollectedState(entry: JournalEntry, obstacles: readonly RetryObstacle[]): Advice | undefined {
  if (entry.state === 'accepted' || entry.state === 'succeeded') return undefined
  if (entry.state === 'rejected' && obstacles.includes('replaced'))
    return { summary: 'Nothing. It has a later revision.' }
  if (entry.state === 'canceled' && entry.by === 'superseded')
    return { summary: "Nothing. If its invoice is open and has a card, run the invoice's job." }
  if (entry.state === 'canceled' && entry.by === 'caller')
    return { summary: 'Close the invoice. If it is owed after all, create an invoice with a new ID.' }
  return adviseOnCollected(entry, obstacles)
}

/** The advice for a collected charge that is waiting or has stopped. */
function adviseOnCollected(entry: JournalEntry, obstacles: readonly RetryObstacle[]): Advice {
  if (entry.state === 'pending' || entry.state === 'sending') return adviseOnWaitingCharge(entry, entry.reason)

  const usual = adviseOnStopped(entry, obstacles)
  const isInDoubt = obstacles.includes('may-have-worked') || obstacles.includes('may-predate-journal')
  if (entry.state === 'unknown' && isInDoubt)
    return {
      ...(entry.reason === 'superseded' ? STOPPED_IN_DOUBT : usual),
      notes: [AFTER_NOT_APPLIED, ...(usual.notes ?? [])],
      owner: 'invoice',
    }
  if (isInDoubt || obstacles.includes('replaced')) return usual

  const isDecline = obstacles.includes('declined')
  const retry = obstacles.includes('may-be-sent-elsewhere') ? 'retry-unshared' : 'retry'
  const canRetry = !obstacles.includes('not-retryable')
  const hasAlert = entry.state !== 'rejected' || entry.notes?.unseen === true
  const close = 'If it is no longer owed, or you will bill it by hand, first close the invoice'

  return {
    summary: usual.summary,
    checks: [
      mayHideEffect(entry) && LOOK_UP,
      retry === 'retry-unshared' && 'Check that no other journal, such as a lost one, has charged this invoice.',
      describeUrlCheck(entry),
    ],
    choices: [
      mayHideEffect(entry) && OVERRULE_ERROR,
      hasAlert ? [`${close}. Then run this`, 'acknowledge'] : [close],
      describeNextJob(entry, isDecline),
      canRetry &&
        !isDecline && [
          "To charge it without its job, fix any cause, and run this. It charges the invoice's present card and price",
          retry,
        ],
    ],
    notes: [isDecline && hasAlert && 'To ask the customer without an alert, pass onDeclined to defineInvoices.'],
    owner: 'invoice',
    ...(usual.bulkRetry && { bulkRetry: usual.bulkRetry }),
  }
}

/** The refund is left to `not-owed`, so that no two steps ask for it. */
const STOPPED_IN_DOUBT: Advice = {
  summary: 'Its invoice has changed, so it is no longer retried. But it may have taken effect first.',
  warning: DO_NOT_CHARGE,
  checks: [
    "Look it up at the billing API by its key. A search by the invoice's ID would also find other payments.",
    'Do not refund anything yet. Once you record a payment, billonce compares it with the invoice. It then ships, or raises the alert not-owed.',
  ],
  choices: [['If it took effect', 'applied'], NOT_KEPT],
}

const LINK_NOT_SENT: Advice = {
  summary: 'The payment waits for 3-D Secure, but onActionRequired has not got its link.',
  choices: [
    [
      "If the invoice was closed, or has another card or price, cancel the payment at the billing API. billonce charges an open invoice's new values once it sees that failure. Then run this",
      'acknowledge',
    ],
    [
      "Otherwise, add onActionRequired to defineInvoices, or fix its error in your log. start() and resume() keep trying it. To send the link now, run the invoice's job",
    ],
  ],
}

function describeNextJob(entry: JournalEntry, isDecline: boolean): Choice | false {
  // Only a person's retry restarts the time for which the key is safe.
  if (entry.state === 'unknown') return false
  if (entry.state === 'canceled') return ["If it is owed, fix any cause, and run the invoice's job"]

  if (isDecline)
    return [
      "If it is owed, ask the customer for a card. Store it in the invoice, set mayRetryAt to now, and run the invoice's job. Only if that job throws because the charge may have been billed, look the charge up. If it was not billed, run this, and then the job again",
      'not-applied',
    ]
  if (entry.state === 'rejected' && entry.rejection.kind === 'not-applied')
    return [
      "If it is owed, run the invoice's job. If an attempt was declined or rejected with a 4xx, set mayRetryAt to now first",
    ]
  return [
    "If it is unpaid, and the invoice's data or your dialect was wrong, correct that, and run this. Then set the invoice's mayRetryAt to now, and run its job",
    'not-applied',
  ]
}

function adviseOnWaitingCharge(entry: JournalEntry, reason: string): Advice {
  if (reason === 'refused-unproven') return { ...adviseOnWaiting(entry, reason), notes: [AFTER_NOT_APPLIED] }

  const fix = describeFix(entry, reason)
  if (entry.state === 'pending')
    return {
      summary: 'It is still queued, and has had no effect.',
      checks: [describeUrlCheck(entry)],
      choices: [
        ['If it is no longer owed, close the invoice. billonce then cancels the charge'],
        reason === 'misrouted' && ["If the path in your dialect was wrong, correct it, and run the invoice's job"],
        [`Otherwise, deliver it as follows. ${fix} To send the queue now`, 'resume'],
      ],
    }

  const isPaused = isPausedForErrors(entry)
  return {
    summary:
      'It may have taken effect, and is retried with the same key until its key window (the time limit for safe retries) ends.',
    warning: DO_NOT_CHARGE,
    checks: [describeUrlCheck(entry)],
    choices: [
      isPaused && ['If one of its attempts took effect', 'applied'],
      ['If it is no longer owed, close the invoice. billonce then stops the retries, and raises the alert unknown'],
      isPaused
        ? [`Otherwise, deliver it as follows. ${fix} Its retries are up to an hour apart. To send it now`, 'retry']
        : [`Otherwise, deliver it as follows. ${fix} To send the queue now`, 'resume'],
    ],
  }
}

/** @param name the function that has failed, or `invoices` if none is known to have */
function adviseOnDueFunction(name: string): Advice {
  const hasFailed = name !== 'invoices'
  return {
    summary: hasFailed
      ? `The function ${name} of defineInvoices has failed for its invoice, and is run again every ten minutes at most.`
      : 'Its result has not reached its invoice yet.',
    warning: DO_NOT_CHARGE,
    checks: [
      'Fix any error that your application logs for this key, and restart the application.',
      'Check that a process whose client has the option invoices runs start() or resume().',
    ],
    choices: [['To run it now, add invoices to the --config module, and run this', 'resume']],
  }
}
