/** The advice for a write that `start()` or `resume()` will send. */
import type { JournalEntry } from 'billonce/extend'
import type { Advice, Choice } from './advice.ts'
import { CHECK_QUEUE, describeOwedCheck, DO_NOT_CHARGE, isSdkWrite, LOOK_UP, RECORD_RESULT } from './write.ts'
import { describeUrlCheck } from './wrong-url.ts'

/** What to do before the write is sent again, by the reason for which it waits. */
const FIXES: Readonly<Record<string, string>> = {
  unauthorized: 'fix or renew the API key in credentials, and check its permissions',
  'no-credentials': 'fix the credentials option, which has returned none',
  'other-login': 'supply the credentials of its scope',
  misrouted: 'check that the API is deployed at baseUrl. The path is appended, so look for a doubled /v1',
  'not-sent': 'check the scheme, host and port of baseUrl, and that the server is running',
  'no-clear-reply': "fix the failure that the server's logs show",
  'rate-limited': "wait for the server's rate limit (Retry-After), and lower concurrency if it keeps coming back",
}

/** Sending it again would only get the same rejection, and the customer's next card waits for this result. */
const UNPROVEN_REJECTION: Advice = {
  summary: 'The server rejects its retries, but an earlier attempt may have worked.',
  warning: DO_NOT_CHARGE,
  checks: [LOOK_UP],
  choices: RECORD_RESULT,
}

export function adviseOnWaiting(entry: JournalEntry, reason: string): Advice {
  if (reason === 'refused-unproven') return UNPROVEN_REJECTION

  const owedCheck = describeOwedCheck(entry)
  const otherwise = entry.state === 'pending' || owedCheck ? 'Otherwise,' : 'Then'
  const fix = FIXES[reason] ?? 'check that a process runs start() or resume()'
  const send: Choice = isSdkWrite(entry)
    ? [
        `${otherwise} ${fix}. Only your application sends SDK requests, so repeat the call with the same idempotency key`,
      ]
    : [`${otherwise} ${fix}. To send the queue now`, 'resume']

  // Unlike the three calls, a repeated SDK call sends a write that was stopped.
  const ifNotOwed = `If it is no longer owed${isSdkWrite(entry) ? ', and no job will repeat its call' : ''}`

  if (entry.state === 'pending') {
    const wrongPath =
      'If the path in your dialect was wrong, correct it, run this, and repeat the call with reopen: true'
    return {
      summary: 'It is still queued, and has had no effect.',
      warning: 'Cancel what is no longer owed before you fix the cause, because start() then sends it.',
      checks: [owedCheck, CHECK_QUEUE, describeUrlCheck(entry)],
      choices: [[ifNotOwed, 'cancel'], reason === 'misrouted' && !isSdkWrite(entry) && [wrongPath, 'cancel'], send],
    }
  }

  // `cancel` refuses a write that may have worked, and `evidence` one whose last attempt may still be running.
  const stop =
    'If it is not, stop your workers before you fix the cause, or they send it. Wait two minutes, look it up at the billing API, and undo any effect there. Start the workers again after this step.'
  return {
    summary: 'It may have taken effect, and is retried with the same key until its key window ends.',
    warning: DO_NOT_CHARGE,
    checks: [owedCheck, owedCheck !== false && stop, CHECK_QUEUE, describeUrlCheck(entry)],
    choices: [
      owedCheck !== false && [
        `${ifNotOwed}, and you have undone it, or it had no effect and never will`,
        'not-applied',
      ],
      send,
    ],
  }
}
