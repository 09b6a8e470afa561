/** Hands stuck visits to the office, which cannot see this phone's journal. */
import { acknowledgeAlert, findAlerts } from 'billonce/admin'
import { indexedDbJournal } from 'billonce/stores/indexeddb'
import { getSignedInAccount } from './auth.ts'
import { addToHistory } from './history.ts'
import { parseVisit } from './visits.ts'

/** A day offline is normal. */
const OLDER_THAN_MS = 86_400_000
/** The journal that a client uses by default. Reading it needs no signed-in user. */
const journal = indexedDbJournal()

/** The numbers of visits that the office has received, and that it has not. The next report repeats the failed ones. */
export interface ReportResult {
  readonly reported: number
  readonly failed: number
}

/**
 * Covers every account on this phone, because a technician who has left never signs in to send her visits. It is safe
 * only because the API books each visit's ID once: the phone may still send a visit that the office has booked.
 *
 * @throws if the phone's storage fails
 */
export async function reportAlerts(olderThanMs = OLDER_THAN_MS): Promise<ReportResult> {
  const alerts = await findAlerts(journal, { olderThanMs }).catch((error: unknown) => {
    // Nothing is delivered while the journal cannot be read.
    notifyTeam([{ reason: 'check-failed', detail: String(error) }])
    throw error
  })
  if (alerts.length > 0) notifyTeam(alerts)

  const result = { reported: 0, failed: 0 }
  for (const alert of alerts) {
    if (!('key' in alert) || alert.kind !== 'usage' || alert.reason === 'callback-due') continue
    const body = (await journal.get(alert.endpoint, alert.key))?.request.body
    if (!body || (await postReport({ alert, body }).catch(() => undefined)) !== alert.key) {
      result.failed += 1
      continue
    }

    // Before the alert ends. If the visit just left the list, its technician would record it again.
    const visit = parseVisit(alert.operationId, { body: JSON.parse(body) })
    await addToHistory(alert.scope, { ...visit, status: 'handed-over' })
    await acknowledgeAlert(journal, alert, { by: 'app', why: 'handed over' })
    result.reported += 1
  }
  return result
}

/** A real app uses its error tracker. An alert has no body, and stays until the next check if this fails. */
function notifyTeam(alerts: readonly object[]): void {
  fetch('alerts', { method: 'POST', body: JSON.stringify(alerts) }).catch(() => {})
}

/** @returns the key that the office has echoed */
async function postReport(report: object): Promise<unknown> {
  const account = await getSignedInAccount()
  if (!account) return undefined

  const headers = { authorization: `Bearer ${account.token}`, 'content-type': 'application/json' }
  const response = await fetch('billing/v1/reports', { method: 'POST', headers, body: JSON.stringify(report) })
  return ((await response.json()) as { key?: unknown }).key
}
