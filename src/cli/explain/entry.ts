/** Explains an entry's state in plain English, and suggests the next step. */
import {
  findEntryAlert,
  isCheckoutTry,
  isNeverSent,
  isOrderEntry,
  isRefundEntry,
  isUnprocessedTry,
  listRetryObstacles,
} from 'billonce/admin'
import { explainReceipt } from 'billonce/extend'
import type { JournalEntry, PendingReason, SendingReason, UnknownReason } from 'billonce/extend'
import { isRenewalEntry } from '../../addons/stripe/renewals/state.ts'
import { escapeControls, formatIsoTime, formatRelativeTime, quoteForShell } from '../output/format.ts'
import { getShownState, readSdkDecline, readSdkProgress } from '../output/row.ts'
import type { ShownState } from '../output/row.ts'
import {
  describeCorrection,
  describeResume,
  describeStep,
  isSdkWrite,
  ONLY_APPLICATION_SENDS,
  SIGNED,
} from './alert.ts'
import { explainOrder } from './order.ts'
import { explainRefund } from './refund.ts'
import { explainRenewal } from './renewal.ts'
import { describeUrlFix, hasSendingCommand, mayHaveWrongUrl } from './wrong-url.ts'

/** Says whether the entry has taken effect. */
export function explainState(entry: JournalEntry): string {
  if (isRenewalEntry(entry)) return explainRenewal(entry)
  if (findUnexpectedPayment(entry)) return explainOrder(entry).meaning
  if (isRefundEntry(entry) && !entry.contradiction) return explainRefund(entry).meaning
  if (isSdkWrite(entry) && getShownState(entry) === 'canceled')
    return 'The provider did not accept it. It had no effect.'
  if (readSdkProgress(entry) && !entry.contradiction)
    return 'The provider accepted the request, but had not authorized the payment yet. Its webhook has the result.'
  if (getShownState(entry) === 'unknown' && isNeverSent(entry))
    return 'This journal never sent it, but another device or a lost journal may have. It is no longer sent automatically.'
  if (getShownState(entry) === 'rejected' && isNeverSent(entry)) return 'This journal never sent it.'
  return isOrderEntry(entry) && !entry.contradiction ? explainOrder(entry).meaning : MEANINGS[getShownState(entry)]
}

/** Returns the ID of a Stripe payment that refers to this order, but does not count as the order's payment. */
function findUnexpectedPayment(entry: JournalEntry): string | undefined {
  const receipt = entry.contradiction?.receipt
  return isOrderEntry(entry) && receipt?.status === 'unexpected' ? receipt.id : undefined
}

const MEANINGS: Readonly<Record<ShownState, string>> = {
  pending: 'It has had no effect yet. It will be sent.',
  sending: 'It may have taken effect. It is retried with the same key until there is a clear response.',
  accepted: 'The server has accepted it but not finished it. It is never sent again.',
  unknown: 'It may have taken effect. It is no longer retried, and needs evidence.',
  succeeded: 'It took effect, once.',
  rejected: 'The server rejected it. It had no effect.',
  canceled: 'It was canceled before it was sent. It had no effect.',
  contradicted:
    'Two results contradict each other. Nothing more is sent for this operation until you record a decision.',
}

/** Says why the entry is in its state. */
export function explainReason(entry: JournalEntry): string | undefined {
  if (entry.contradiction || isOrderEntry(entry) || isRefundEntry(entry) || isRenewalEntry(entry)) return undefined
  const cause = explainReceipt(entry)
  return cause ? `${describeReason(entry)} ${escapeControls(cause)}` : describeReason(entry)
}

function describeReason(entry: JournalEntry): string | undefined {
  switch (entry.state) {
    case 'pending':
    case 'sending':
      return WAITING_REASONS[entry.reason]
    case 'unknown':
      return isSdkWrite(entry) && entry.reason === 'superseded'
        ? 'Your application asked the provider to cancel it, but an attempt may still have worked.'
        : UNKNOWN_REASONS[entry.reason]
    case 'accepted':
      return entry.progress === 'requires_action'
        ? 'The customer must do something first, such as 3-D Secure.'
        : 'The server is still processing it.'
    case 'canceled':
      if (isSdkWrite(entry)) return undefined
      return {
        caller: 'A caller canceled it.',
        'send-before': 'It was not sent before its time limit.',
        'too-late': 'The server does not accept an event this old.',
        superseded: 'Another revision of the operation succeeded.',
      }[entry.by]
    case 'rejected':
      if (isUnprocessedTry(entry))
        return 'The provider made no payment or payment session for this try, so it was ended.'
      if (entry.rejection.formId !== undefined)
        return 'The payment session was closed unpaid. A later payment in it still counts.'
      return {
        declined: 'The server processed it and declined it.',
        invalid: 'The server rejected the request as invalid.',
        'not-applied': 'Evidence showed that it never took effect.',
      }[entry.rejection.kind]
    case 'succeeded':
      return undefined
    default:
      return entry satisfies never
  }
}

/** Why a pending or sending entry is waiting. Keep the table in docs/unknown.md in sync. */
const WAITING_REASONS: Readonly<Record<PendingReason | SendingReason, string>> = {
  'not-yet-tried': 'It has not been tried yet.',
  'not-sent': 'No connection could be opened, so nothing was sent.',
  'in-flight': 'An attempt began, but no response is recorded. It is still running, or its process crashed.',
  'no-clear-reply': 'The last attempt ended in a timeout, a lost connection, a 5xx or an unreadable response.',
  busy: 'The server is still processing a request with the same key.',
  'refused-unproven': 'The server rejected it before checking the key, and an earlier attempt may have worked.',
  offline: 'There was no network.',
  'other-login': 'The available credentials were for another scope.',
  'no-credentials': 'No credentials were available.',
  unauthorized: 'The server rejected the credentials (401, 403, 407).',
  'rate-limited': 'The server asked the client to slow down (429).',
  'too-early': 'The server said that the request came too early (425).',
  misrouted:
    'The URL seems wrong, or its deployment is disabled: the response, such as a 404, did not come from the billing API.',
}

/** Why an unknown entry is no longer retried. Keep the table in docs/unknown.md in sync. */
const UNKNOWN_REASONS: Readonly<Record<UnknownReason, string>> = {
  'window-over': 'The key may have expired at the server, so a retry could take effect twice.',
  'recorded-failure': 'The server stored a failure under the key and replays it, so retrying changes nothing.',
  'already-exists': 'The server already has it, but did not return its amount or result.',
  'key-conflict': 'The server has seen the key with other parameters: two operations have the same ID.',
  'receipt-differs': 'The response does not confirm the write as it was requested.',
  'dialect-missing': 'No configured dialect can read the responses to it.',
  'may-predate-journal': 'Its event is older than this journal, so another journal may have sent it.',
  'takes-no-key': 'The server does not support idempotency keys for this write, so it is not retried.',
  superseded: 'Another revision of the operation succeeded. This one may have worked too, but it is no longer retried.',
  'keeps-failing':
    'The server has rejected it for a day, or attempts have failed for 35 days. One of them may have worked.',
}

/** Describes the recorded state and the later result that contradicts it. */
export function explainContradiction(entry: JournalEntry): string | undefined {
  const { contradiction } = entry
  if (!contradiction) return undefined

  const unexpected = findUnexpectedPayment(entry)
  if (unexpected)
    return `Stripe has a payment, ${escapeControls(unexpected)}, that did not pay this order: the order was paid already, or the money went to another account.`

  const recorded =
    entry.state === 'succeeded' || entry.state === 'accepted'
      ? `${entry.state} with receipt ${escapeControls(entry.receipt.id)}`
      : entry.state === 'rejected'
        ? `rejected${entry.rejection.code === undefined ? '' : ` (${escapeControls(entry.rejection.code)})`}`
        : entry.state

  const source = contradiction.attempt === null ? 'evidence' : `the response to attempt ${contradiction.attempt}`
  const finding = {
    succeeded: 'said that it took effect',
    accepted: 'said that it was accepted',
    'receipt-differs': 'had a receipt that differs from the request',
    refused: 'said that it had no effect',
  }[contradiction.word]
  const receipt = contradiction.receipt ? `, receipt ${escapeControls(contradiction.receipt.id)}` : ''
  const code = contradiction.rejection?.code === undefined ? '' : ` (${escapeControls(contradiction.rejection.code)})`
  return `The recorded state is ${recorded}. On ${formatIsoTime(contradiction.atMs)}, ${source} ${finding}${receipt}${code}.`
}

/** Suggests the next step, with commands to paste. A key with shell metacharacters is replaced by `<key>`. */
export function suggestNextStep(entry: JournalEntry, revisions: readonly JournalEntry[], nowMs: number): string {
  const step = chooseNextStep(entry, revisions, nowMs)
  const urlFix = hasSendingCommand(step) && mayHaveWrongUrl(entry) && describeUrlFix([entry.endpoint])

  return urlFix ? `${step}\n${urlFix}` : step
}

function chooseNextStep(entry: JournalEntry, revisions: readonly JournalEntry[], nowMs: number): string {
  const ref = quoteForShell(entry.key, '<key>')
  // An acknowledgment ends the alert of an open entry, but the step that settles the entry stays the same.
  const isUnsettled = entry.state === 'unknown' || entry.contradiction !== null
  const alert = findEntryAlert(isUnsettled ? { ...entry, notes: undefined } : entry, revisions, nowMs)
  const step = alert && describeStep(alert, { ref, place: '', nextRevision: String(entry.revision + 1), isBulk: false })

  const urgentReasons = ['contradicted', 'paid-twice', 'payment-failed', 'refund-failed', 'still-processing']
  if (step && urgentReasons.includes(alert.reason)) return step

  if (isRenewalEntry(entry)) return step ?? 'Nothing.'
  if (isRefundEntry(entry)) return explainRefund(entry).nextStep
  if (isOrderEntry(entry)) return explainOrder(entry).nextStep

  // Some providers report a decline with a 2xx status. Repeating the call with the same key would only replay that
  // stored response, so advise a new key.
  const isSavedDecline =
    entry.state === 'rejected' && entry.rejection.kind === 'declined' && entry.rejection.status < 300
  if (isSdkWrite(entry) && (isSavedDecline || readSdkDecline(entry)))
    return 'Nothing. Another try needs a new call with a new key.'

  if (step && alert.reason !== 'undelivered') return step
  if (isSdkWrite(entry) && ['pending', 'sending', 'rejected', 'canceled'].includes(entry.state))
    return ONLY_APPLICATION_SENDS
  if (isCheckoutTry(entry) && (entry.state === 'rejected' || entry.state === 'canceled'))
    return 'Nothing. Only the customer can try again, in the checkout.'

  switch (entry.state) {
    case 'pending': {
      const send =
        describeResume(entry.reason, '') ??
        'Nothing, if one of your processes runs start() or resume(). Otherwise run:\n  billonce resume'
      return `${send}\nTo cancel it:\n  billonce cancel ${ref}`
    }
    case 'sending': {
      const expiry =
        entry.window.startAtMs === null
          ? ''
          : ` (${formatRelativeTime(entry.window.startAtMs + entry.window.lengthMs, nowMs)})`
      const send =
        describeResume(entry.reason, '') ?? 'A running start() retries it with the same key. Or run:\n  billonce resume'
      return `Do not charge in another way. ${send}\nIf there is no clear response before the key window ends${expiry}, it becomes unknown.`
    }
    case 'accepted':
      return entry.progress === 'requires_action'
        ? `Let the customer finish the required step. A webhook or billonce reconcile then settles it.`
        : `Wait for the server to finish. A webhook or billonce reconcile settles it.`
    case 'rejected':
      return suggestAfterRejection(entry, revisions, ref, nowMs)
    case 'canceled':
      return 'Nothing. If it is needed after all, call it again in the application (with reopen: true if a person canceled it).'
    default:
      return 'Nothing.'
  }
}

/** The step for a rejection that has no alert, because a caller saw it or a person has dealt with it. */
function suggestAfterRejection(
  entry: JournalEntry,
  revisions: readonly JournalEntry[],
  ref: string,
  nowMs: number,
): string {
  if (revisions.some(({ revision }) => revision > entry.revision)) return 'Nothing. It has a later revision.'

  const obstacles = new Set(listRetryObstacles(entry, revisions, nowMs))
  if (obstacles.has('replaced') || obstacles.has('may-have-worked'))
    return 'See the earlier revisions. One of them has or may have taken effect.'
  if (obstacles.has('not-retryable'))
    return 'It is not billed. For another try, make a new call with the next revision.'

  const dealtWith = obstacles.has('acknowledged')
    ? 'Its alert was acknowledged, so someone'
    : 'It has no alert, because its caller saw the rejection and'
  const meaning = `It is not billed. ${dealtWith} may have billed it in another way.`
  if (obstacles.has('too-late')) return `${meaning} The server does not accept an event this old.`

  const isShared = obstacles.has('may-be-sent-elsewhere')
  const check = isShared ? ', and no other device or lost journal has sent the same operation ID' : ''
  const retry = `${meaning} If it is still owed${check}, fix the cause and send it again:\n  billonce retry ${ref} ${SIGNED}${isShared ? ' --not-sent-elsewhere' : ''}`
  if (obstacles.has('declined') || isNeverSent(entry)) return retry
  return `${retry}\n${describeCorrection({ ref, nextRevision: String(entry.revision + 1) }, isShared)}`
}
