/** Reports unbilled visits to the office, which cannot see this phone's journal. */
import { findAlerts } from 'billonce/admin'
import { indexedDbJournal } from 'billonce/stores/indexeddb'

/** A day offline is normal. */
const OLDER_THAN_MS = 86_400_000
/** The journal that a client uses by default. Reading it needs no signed-in user. */
const journal = indexedDbJournal()

/** Covers every account on this phone, because a technician who has left never signs in to send her visits. */
export async function reportAlerts(): Promise<void> {
  const alerts = await findAlerts(journal, { olderThanMs: OLDER_THAN_MS }).catch((error: unknown) => [
    // Nothing is delivered while the journal cannot be read.
    { reason: 'check-failed', detail: String(error) },
  ])
  // A real app sends them to its error tracker.
  if (alerts.length > 0) await fetch('alerts', { method: 'POST', body: JSON.stringify(alerts) })
}
