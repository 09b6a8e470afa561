/** What a search by operation ID adds to the advice for `unknown`. Support does not know the words "control" and "proof". */
import type { ProofResult, SearchStatus, WaitingSearch } from '../journal/search-status.ts'
import { formatIsoTime } from '../output/format.ts'
import { listCommands } from './advice.ts'
import type { Advice, Choice } from './advice.ts'

const HOW_IT_SEARCHES =
  'start(), resume() and billonce reconcile search the billing API for its operation ID. An empty result counts only if the same search finds two similar writes of this scope that have succeeded, one older and one newer.'

/** Each completes a sentence that ends with "because". */
const OBSTACLES: Readonly<Record<Exclude<SearchStatus['state'], WaitingSearch['state']>, string>> = {
  'no-earlier-success':
    'the journal has no similar write of this scope that succeeded before it, which billonce needs to test the search',
  'other-doubt': 'the doubt is not only about a lost request with an idempotency key',
  'with-person': 'a person has acknowledged one of its alerts',
  'too-old': 'it has waited for over a week, and may have been billed by hand',
  repeated: 'an earlier search has let it be sent again, and it has stopped again for the same reason',
  'may-be-rolled-back':
    'an attempt got, or may have got, a 500, a 409 or an error instead of a decline. The server may have moved money and kept no record',
}

const RESULTS: Readonly<Record<ProofResult, string>> = {
  send: 'billonce sends the write again by itself, unless it could overwrite a newer event of the same customer and meter. In that case, billonce rejects it and raises an alert, except for a meter in summedMeters',
  collect: "billonce can charge the invoice's present card and price by itself, unless the invoice is closed",
  cancel: 'billonce cancels the write, and does not send it again',
  reject: 'billonce rejects the write, and does not send it again by itself',
}

const CLOSE_FIRST = 'Before you bill it by hand, close the invoice.'
/** A search may send the write while a person looks it up, and `evidence` then does not reject it. */
const RECORD_FIRST =
  'Before you bill it by hand, look it up, record "not applied", and check that the command shows the write as rejected.'
/** For a write that this journal has not billed. An acknowledgment would not stop one that a search has just queued. */
const STOP_FOR_MANUAL_BILL: Choice = ['If it is unpaid, and you will bill it by hand', 'not-applied']

function isWaiting(status: SearchStatus | undefined): status is WaitingSearch {
  return status?.state === 'no-later-success' || status?.state === 'unconfirmed'
}

/** Whether a search can still lead to a request for the entry, without a person. */
export function maySendBySearch(status: SearchStatus | undefined): boolean {
  return isWaiting(status) && (status.result === 'send' || status.result === 'collect')
}

/** Entries with the same advice share a step if this is equal too. Their times may differ. */
export function toSearchCase(status: SearchStatus | undefined): string {
  return isWaiting(status) ? `${status.state} ${status.result}` : (status?.state ?? '')
}

/** @param statuses those of the step's entries, which all have the same `toSearchCase`. Empty without a search */
export function addSearchAdvice(advice: Advice, statuses: readonly SearchStatus[]): Advice {
  const [status] = statuses
  // Advice without a choice only points to another revision.
  if (!status || !advice.choices) return advice

  const maySend = maySendBySearch(status)
  const lacksStop = maySend && advice.owner !== 'invoice' && !listCommands(advice).includes('not-applied')
  const stoppable = lacksStop ? { ...advice, choices: [STOP_FOR_MANUAL_BILL, ...advice.choices] } : advice
  const mayRecord = listCommands(stoppable).includes('not-applied') && advice.owner !== 'checkout'
  const beforeBilling = advice.owner === 'invoice' ? CLOSE_FIRST : mayRecord && RECORD_FIRST

  const warning = [advice.warning, maySend && 'billonce may still bill it after a search.', beforeBilling]
  const search = isWaiting(status)
    ? [HOW_IT_SEARCHES, describeWait(status, statuses.filter(isWaiting))]
    : [
        `billonce searches the billing API, but an empty result will never settle this write, because ${OBSTACLES[status.state]}. So billonce does not send it again by itself.`,
      ]

  return { ...stoppable, warning: warning.filter(Boolean).join(' '), search }
}

function describeWait({ state, result }: WaitingSearch, all: readonly WaitingSearch[]): string {
  const sentAfter = formatMinute(all.reduce((max, { sentAfterMs }) => Math.max(max, sentAfterMs), 0))
  const firstEnd = formatMinute(all.reduce((min, { endsAtMs }) => Math.min(min, endsAtMs), Infinity))
  const lastEnd = formatMinute(all.reduce((max, { endsAtMs }) => Math.max(max, endsAtMs), 0))

  const cause =
    state === 'no-later-success'
      ? `The journal has no newer one yet. billonce waits for the next success of the same kind that is first sent after ${sentAfter}.`
      : 'The journal has both, but no search has settled this write yet. Check that a process runs start() or resume(). If one does, the search may be failing, may not list those two writes, or may show something unclear for this ID, such as an open or refunded payment.'
  const end =
    firstEnd === lastEnd
      ? `An empty result can count until ${lastEnd} at the latest.`
      : `An empty result can count until ${firstEnd} for the oldest of these writes, and until ${lastEnd} for the newest.`

  return `${cause} ${end} Once one counts, ${RESULTS[result]}.`
}

/** Rounds up, so that "after" and "at the latest" stay true. */
function formatMinute(atMs: number): string {
  const MINUTE_MS = 60_000
  return formatIsoTime(Math.ceil(atMs / MINUTE_MS) * MINUTE_MS).replace(':00.000Z', 'Z')
}
