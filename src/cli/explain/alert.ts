import type { Alert } from 'billonce/admin'

/** What each kind of alert means, and what to do about it. The most urgent comes first. */
export const ALERT_NEXT_STEPS: Readonly<Record<Alert['reason'], string>> = {
  unreadable: 'Entries are damaged or from a newer version, and are not sent. Update billonce, or restore them.',
  'paid-twice': 'Two payments were made. Refund one of them.',
  contradicted: 'Two results contradict each other. billonce show <key> says how to decide.',
  unknown: 'It may have taken effect. Look it up, and record the result with billonce evidence.',
  rejected: 'No caller saw the rejection, and nothing was billed. Fix the cause, then run billonce retry <key>.',
  'payment-failed': 'No caller saw the payment fail, and no process has onFailed. Ask the customer to pay again.',
  'action-required': 'No caller got the 3-D Secure link. Repeat the call without background: true, and pass it on.',
  expired: 'It was not sent in time, and nothing was billed. Fix the cause, then repeat the call.',
  'refund-failed': 'The customer did not get the money. Return it in another way.',
  undelivered: 'It has no result yet. Check the credentials and the URL, and that a process runs start() or resume().',
  'callback-due': 'The callback keeps failing, or no process runs start() or resume(). onError gets its error.',
  'still-processing': 'The provider accepted it three weeks ago. Check its status there, and your webhooks.',
  'webhook-failing': 'No handler has completed it. billonce webhooks shows the error.',
}
